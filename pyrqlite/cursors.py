"""For version 2 programs. New code should use `pyrqlite.Cursor` and `pyrqlite.Row`."""

from pyrqlite._version2.legacy_cursor import Cursor, Row

__all__ = ["Cursor", "Row"]
