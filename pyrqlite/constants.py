"""The constants of pyrqlite 2."""

__project__ = "pyrqlite"

UNLIMITED_REDIRECTS = -1
