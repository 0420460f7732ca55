"""The C classes of `sqlite3` as base classes, so that `isinstance` and `sqlite3.Row` accept those of the driver.

C code expects their fields to be set. It must never run a statement of the program, which would then be lost.
"""

from __future__ import annotations

import sqlite3

# A redirection replaces the names in the module.
StandardConnection = sqlite3.Connection
StandardCursor = sqlite3.Cursor
standard_connect = sqlite3.connect


class DriverMarker:
    """Marks the connection and the cursor of the driver, so that a test for them need not import it."""

    __slots__ = ()


def init_connection(connection: StandardConnection) -> None:
    """Make the C part of a connection a closed one."""
    StandardConnection.__init__(connection, ":memory:", check_same_thread=False)
    StandardConnection.close(connection)
