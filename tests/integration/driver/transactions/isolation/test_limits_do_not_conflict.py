"""Reaching a driver limit is not a conflict, and a lone client never gets a conflict."""

import sqlite3
import uuid
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

io_mode = sync_only

KEY = str(uuid.UUID(int=7))
ROWS: dict[str, list[Any]] = {
    "replacement character": ["Ren\ufffd", "\\\ufffd\\ufffd"],
    "long text": ["x" * 1_200_000],
    "long blob": [bytes(1_200_000)],
    "wide": [10, b"\0", "0]", None, 0.5] * 60,
    "very wide": [b"", 100, "[0"] * 400,
}
READS = {
    "all columns": "SELECT * FROM guest WHERE id = ?",
    "one column": "SELECT visits FROM guest WHERE id = ?",
    "no key": "SELECT * FROM guest WHERE id || '' = ?",
}
SAVE = "UPDATE guest SET visits = ? WHERE id = ?"


def fill(connection: Connection | sqlite3.Connection, values: list[Any]) -> None:
    columns = ", ".join(f"c{number}" for number in range(len(values)))
    connection.execute(
        f"CREATE TABLE guest (visits INTEGER CHECK (visits >= 0), id TEXT PRIMARY KEY, {columns}) WITHOUT ROWID"
    )
    connection.execute(f"INSERT INTO guest VALUES (0, ?{', ?' * len(values)})", [KEY, *values])


@pytest.mark.parametrize("read", READS.values(), ids=READS)
@pytest.mark.parametrize("values", ROWS.values(), ids=ROWS)
@pytest.mark.slow
def test_a_lone_client_saves_any_row(
    client: Connection, other: Connection, fake_clock: FakeClock, values: list[Any], read: str
) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        fill(other, values)
        fill(oracle, values)
        for connection in (client, oracle):
            visits = connection.execute(read, [KEY]).fetchall()[0][0]
            connection.execute(SAVE, [visits + 1, KEY])
        assert (
            query(client, "SELECT * FROM guest") == oracle.execute("SELECT * FROM guest").fetchall()
        )
    fake_clock.advance(0.05)
    client.commit()
    assert query(other, "SELECT visits FROM guest") == [(1,)]


@pytest.mark.parametrize("value", ["Ren\ufffd", "x" * 1_200_000], ids=["replacement", "long"])
def test_increment_succeeds_if_row_grows_concurrently(
    client: Connection, other: Connection, fake_clock: FakeClock, value: str
) -> None:
    fill(other, ["short"])
    client.execute("UPDATE guest SET visits = visits + 1 WHERE id = ?", [KEY])
    other.execute("UPDATE guest SET c0 = ? WHERE id = ?", [value, KEY])
    fake_clock.advance(0.05)
    client.commit()
    assert query(other, "SELECT visits, c0 FROM guest") == [(1, value)]


@pytest.mark.parametrize("values", ROWS.values(), ids=ROWS)
def test_change_to_unusual_row_still_conflicts(
    client: Connection, other: Connection, values: list[Any]
) -> None:
    fill(other, values)
    query(client, READS["all columns"], KEY)
    client.execute(SAVE, [1, KEY])
    other.execute(SAVE, [5, KEY])
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("name", ["replacement character", "very wide"])
def test_unusual_rows_need_no_dry_run(client: Connection, other: Connection, name: str) -> None:
    fill(other, ROWS[name])
    query(client, "SELECT 1 FROM guest")
    recorder = count_requests(client)
    returned = query(client, "UPDATE guest SET visits = 1 WHERE id = ? RETURNING c0", KEY)
    assert returned == [(ROWS[name][0],)]
    assert "/db/request" not in recorder.paths


def test_a_lone_client_writes_after_more_reads_than_are_kept(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._transaction.log.statement_log._MAX_READ_ONLY_ENTRIES", 5)
    monkeypatch.setattr("pyrqlite._transaction.log.read_set._MAX_ASSERTED", 5)
    one = connect()
    for _ in range(2):  # the first key reservation also creates a table
        for key in range(10):
            query(one, "SELECT a FROM t WHERE id = ?", key)
        one.execute("INSERT INTO u (name) VALUES (NULL)")
        one.commit()
    assert query(one, "SELECT count(*) FROM u") == [(2,)]
