"""Constants kept for compatibility with pyrqlite 2."""

__project__ = "pyrqlite"

UNLIMITED_REDIRECTS = -1
