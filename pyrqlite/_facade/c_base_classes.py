"""The C classes of `sqlite3`, from which the driver's connections and cursors inherit.

Inheriting lets the driver's objects pass `isinstance` checks and work with `sqlite3.Row`. The C
base must be initialized, but it must never execute an application's statement, because the
statement would not reach the cluster.
"""

import sqlite3

# Keep the originals, because redirection patches these names in `sqlite3`.
StandardConnection = sqlite3.Connection
StandardCursor = sqlite3.Cursor
standard_connect = sqlite3.connect


class DriverMarker:
    """Identifies driver connections and cursors without importing the driver."""

    __slots__ = ()


def init_connection(connection: StandardConnection) -> None:
    """Initialize the connection's C base class in the closed state."""
    StandardConnection.__init__(connection, ":memory:", check_same_thread=False)
    StandardConnection.close(connection)
