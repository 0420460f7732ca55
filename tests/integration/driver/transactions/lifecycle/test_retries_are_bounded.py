"""Retries are bounded, even if application data resembles an internal error marker."""

import sqlite3
from collections.abc import Callable
from contextlib import closing

import pytest

from pyrqlite import Connection, DatabaseError, OperationalError
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint
from pyrqlite._plan.keys.key_injection import KEY_TAKEN
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

io_mode = sync_only

MARKERS = [
    KEY_TAKEN,
    "pyrqlite:definitions",
    "pyrqlite:=",
    "pyrqlite:abort",
    "no such table: _pyrqlite_versions",
    "no such table: _pyrqlite_tickets",
    "no such column: a",
    "not leader",
    "leadership lost while committing log",
]
# SQLite quotes a JSON path that lacks the leading $ in its error message.
INSERT = "INSERT OR IGNORE INTO t (a, b) VALUES (1, json_extract('{}', ?)), (2, NULL)"


def limit_requests(connection: Connection) -> None:
    recorder = count_requests(connection)

    def check(_: Request) -> None:
        assert len(recorder.requests) < 300

    recorder.before = check


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("marker", MARKERS)
def test_value_resembling_marker_raises_sqlite_error(
    connect: Connect, client: Connection, marker: str, autocommit: bool
) -> None:
    client.execute("INSERT INTO t (a) VALUES (0)")  # from now on keys are reserved
    client.commit()
    with closing(sqlite3.connect(":memory:")) as oracle, pytest.raises(sqlite3.OperationalError):
        oracle.execute("SELECT json_extract('{}', ?)", [marker])
    connection = connect(autocommit=autocommit)
    limit_requests(connection)
    with pytest.raises(DatabaseError, match="JSON path"):
        connection.execute(INSERT, [marker])
    connection.commit()
    assert query(connection, "SELECT a FROM t") == [(0,)]


@pytest.mark.parametrize("call", [Connection.execute, Connection.executescript])
def test_write_gives_up_if_schema_is_always_stale(
    other: Connection, monkeypatch: pytest.MonkeyPatch, call: Callable[[Connection, str], object]
) -> None:
    monkeypatch.setattr(
        "pyrqlite._database.schema_loader.fingerprint", lambda *_: Fingerprint("1", ())
    )
    limit_requests(other)
    with pytest.raises(OperationalError, match="database schema has changed"):
        call(other, "INSERT INTO plain VALUES (1, 2)")
    assert query(other, "SELECT * FROM plain") == []
