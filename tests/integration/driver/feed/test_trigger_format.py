"""Two driver releases that share a database do not keep replacing each other's triggers."""

import pytest

from pyrqlite import Connection, NotSupportedError
from pyrqlite._database.system_tables import capture_triggers
from tests.support.clients import query

TRIGGERS = "SELECT name FROM sqlite_schema WHERE type = 'trigger' ORDER BY name"


def track_in_format(connection: Connection, number: int) -> object:
    """Track all tables with the trigger format `number`, and return the triggers."""
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(capture_triggers, "FORMAT", number)
        connection.admin.track()
        return query(connection, TRIGGERS)


def test_an_older_format_is_replaced(connection: Connection) -> None:
    older = track_in_format(connection, capture_triggers.FORMAT - 1)
    connection.execute("CREATE VIEW v AS SELECT 1")
    assert query(connection, TRIGGERS) != older


def test_a_newer_format_stays(connection: Connection) -> None:
    newer = track_in_format(connection, capture_triggers.FORMAT + 10)
    connection.execute("CREATE TABLE later (n)")
    connection.execute("INSERT INTO t VALUES (1)")
    admin = connection.admin
    for call in (admin.track, admin.untrack, lambda: next(connection.changes())):
        with pytest.raises(NotSupportedError, match="upgrade pyrqlite"):
            call()
    assert query(connection, TRIGGERS) == newer
