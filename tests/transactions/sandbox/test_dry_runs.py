"""Slow queries stay out of the Raft log, and every dry run is reported with its reason."""

from __future__ import annotations

import asyncio
import logging
import time
from types import SimpleNamespace

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, aio, events
from pyrqlite._sandbox import transaction_sandbox
from pyrqlite.events import Call
from tests.support.clients import Connect
from tests.support.servers import RunningServer

PAIRS = "FROM t, t AS rival WHERE t.id <= {0} AND rival.id <= {0} AND rival.a > t.a"
TOO_LONG = "it takes too long to run locally"


@pytest.fixture(autouse=True)
def _rows(other: Connection) -> None:
    other.executemany("INSERT INTO t VALUES (?, ?, '{}')", [(n, n) for n in range(1, 1501)])


def reasons(calls: list[Call]) -> list[str]:
    return [reason for call in calls for reason in call.dry_runs]


def count_pairs(connection: Connection, rows: int) -> None:
    found = connection.execute(f"SELECT count(*) {PAIRS.format(rows)}").fetchall()
    assert found == [(rows * (rows - 1) // 2,)]


def test_slow_query_needs_no_dry_run(client: Connection, calls: list[Call]) -> None:
    client.execute("UPDATE t SET a = 0 WHERE id = 1")
    count_pairs(client, 1500)
    client.commit()
    assert reasons(calls) == []


def test_budget_is_smaller_in_event_loop(
    server: RunningServer, calls: list[Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def count_in_loop() -> None:
        async with aio.connect(server.url) as connection:
            await connection.execute("UPDATE t SET a = 0 WHERE id = 1")
            await connection.execute(f"SELECT count(*) {PAIRS.format(300)}")

    monkeypatch.setattr(transaction_sandbox, "_QUERY_BUDGET_IN_LOOP", 0)
    with pyrqlite.connect(server.url) as connection:
        connection.execute("UPDATE t SET a = 0 WHERE id = 1")
        count_pairs(connection, 300)
    assert reasons(calls) == []
    asyncio.run(count_in_loop())
    assert reasons(calls)[0] == TOO_LONG


@pytest.mark.parametrize(
    ("column", "expected"),
    [("max(t.b)", []), ("max(substr(t.b, 1))", [TOO_LONG]), ("t.b", [TOO_LONG])],
)
def test_guarded_calls_and_rows_use_the_budget(
    client: Connection,
    calls: list[Call],
    monkeypatch: pytest.MonkeyPatch,
    column: str,
    expected: list[str],
) -> None:
    monkeypatch.setattr(transaction_sandbox, "_QUERY_BUDGET", 1_000_000)
    monkeypatch.setattr(transaction_sandbox, "_QUERY_BUDGET_IN_LOOP", 1_000_000)
    client.execute("UPDATE t SET a = 0 WHERE id = 1")
    client.execute(f"SELECT {column} {PAIRS.format(200)}")
    assert reasons(calls) == expected


@pytest.mark.parametrize(
    "template", ["{}", "UPDATE t SET a = ({}) WHERE id = 2"], ids=["query", "write"]
)
def test_deadline_stops_statement_and_keeps_transaction(
    connect: Connect, other: Connection, calls: list[Call], template: str
) -> None:
    connection = connect(deadline=600)
    connection.execute("UPDATE t SET a = 0 WHERE id = 1")
    count_pairs(connection, 300)
    with pytest.MonkeyPatch.context() as patch:
        late = SimpleNamespace(monotonic=lambda: time.monotonic() + 600)
        patch.setattr(transaction_sandbox, "time", late)
        for _ in range(2):  # the second call is stopped while it replays the first query
            with pytest.raises(OperationalError, match=r"deadline .* running on the client"):
                connection.execute(template.format(f"SELECT count(*) {PAIRS.format(300)}"))
    count_pairs(connection, 300)
    connection.commit()
    assert other.execute("SELECT a FROM t WHERE id < 3").fetchall() == [(0,), (2,)]
    assert reasons(calls) == []


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("CREATE UNIQUE INDEX i ON t (a)", "it changes the schema"),
        ("PRAGMA foreign_key_check(t)", "only the server can run it"),
        ("UPDATE OR ROLLBACK t SET a = 1 WHERE id = 1", "ROLLBACK or FAIL"),
        ("SELECT last_insert_rowid()", "only the server knows lastrowid"),
    ],
)
def test_reason(client: Connection, calls: list[Call], sql: str, reason: str) -> None:
    client.execute("INSERT INTO plain VALUES (1, 2)")
    client.execute(sql)
    [found] = calls[-1].dry_runs
    assert reason in found


def test_reasons_are_logged(
    client: Connection, other: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    other.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
    client.execute("INSERT INTO note VALUES ('word')")
    listener = events.log_slow_calls(0)
    try:
        client.execute("SELECT * FROM note WHERE note MATCH 'word'")
        client.commit()
    finally:
        events.listeners.remove(listener)
    select, commit = caplog.messages
    assert select.endswith("a dry run because it uses MATCH")
    assert "a dry run because results that depend on" in commit


def test_reason_omits_values(
    client: Connection, calls: list[Call], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "pyrqlite")
    with pytest.raises(OperationalError, match="secret"):
        client.execute("UPDATE t SET a = json_extract(b, ?) WHERE id = 1", ["secret"])
    client.rollback()
    assert reasons(calls) == ["it fails in the sandbox"]
    assert "a dry run because it fails in the sandbox" in caplog.text
    assert "secret" not in caplog.text
