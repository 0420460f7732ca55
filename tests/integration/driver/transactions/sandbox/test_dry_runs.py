"""Every dry run is reported with its reason."""

import logging

import pytest

from pyrqlite import Connection, OperationalError, events
from pyrqlite.events import Call


@pytest.fixture(autouse=True)
def _rows(other: Connection) -> None:
    other.executemany("INSERT INTO t VALUES (?, ?, '{}')", [(n, n) for n in range(1, 11)])


def reasons(calls: list[Call]) -> list[str]:
    return [reason for call in calls for reason in call.dry_runs]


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
