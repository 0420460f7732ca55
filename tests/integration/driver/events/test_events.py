"""The events that listeners receive for calls, requests, commits and conflicts."""

import logging
from contextlib import closing
from functools import partial
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import events
from pyrqlite._base.instrumentation import observed
from pyrqlite._runtime.logging import emit_pending_records
from pyrqlite.events import Call
from tests.support.io_modes import IOMode
from tests.support.meter import calls_of
from tests.support.servers import RunningServer


def test_calls_and_requests(server: RunningServer, io_mode: IOMode, calls: list[Call]) -> None:
    connection = io_mode.connect(server.url, autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    del calls[:]
    connection.execute("INSERT INTO t VALUES (?)", ("secret",))
    connection.execute("SELECT a FROM t")
    with pytest.raises(pyrqlite.OperationalError) as raised:
        connection.execute("SELECT nothing FROM t")
    connection.commit()  # there is nothing to commit, and nothing to report
    connection.close()
    insert, select, failed = calls
    assert (insert.operation, insert.statement) == ("INSERT", "INSERT INTO t VALUES (?)")
    assert (select.operation, select.error, select.commits) == ("SELECT", None, 0)
    assert failed.error is raised.value
    assert {call.node for call in calls} == {server.url}
    request = select.requests[-1]
    assert (request.status, request.error) == (200, None)
    assert request.sent_bytes > len("SELECT a FROM t") < request.received_bytes
    assert 0 < request.seconds <= select.seconds
    assert "secret" not in repr(calls)


def test_commits_and_conflicts(server: RunningServer, io_mode: IOMode, calls: list[Call]) -> None:
    mine, other = io_mode.connect(server.url), io_mode.connect(server.url, autocommit=True)
    other.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    mine.execute("SELECT a FROM t").fetchall()
    mine.execute("INSERT INTO t VALUES (3)")
    other.execute("UPDATE t SET a = 2")
    del calls[:]
    with pytest.raises(pyrqlite.SerializationError):
        mine.commit()
    mine.rollback()
    mine.execute("INSERT INTO t VALUES (3)")
    mine.execute("COMMIT")
    mine.close()
    other.close()
    conflict, _, repeated = calls
    assert (conflict.operation, conflict.commits, conflict.conflicts) == ("COMMIT", 1, 1)
    assert isinstance(conflict.error, pyrqlite.SerializationError)
    assert (repeated.statement, repeated.commits, repeated.conflicts) == ("COMMIT", 1, 0)


def test_requests_that_fail(io_mode: IOMode, calls: list[Call]) -> None:
    connection = io_mode.connect("http://127.0.0.1:1", autocommit=True, deadline=0.1)
    with pytest.raises(pyrqlite.OperationalError):
        connection.execute("SELECT 1")
    connection.close()
    (call,) = calls
    assert call.node == "http://127.0.0.1:1"
    assert call.requests[0].status is None
    assert call.requests[0].error


def test_listener_that_fails(caplog: pytest.LogCaptureFixture) -> None:
    def fail(call: Call) -> None:
        raise ZeroDivisionError

    events.listeners.append(fail)
    try:
        with pyrqlite.connect(":memory:") as connection:
            assert connection.execute("SELECT 1").fetchone() == (1,)
    finally:
        events.listeners.remove(fail)
    assert "a pyrqlite.events listener raised an exception" in caplog.text


@pytest.mark.parametrize(("sql", "is_shown"), [(False, False), (True, True)])
def test_slow_calls(sql: bool, is_shown: bool, caplog: pytest.LogCaptureFixture) -> None:
    for seconds in (0.0, 3600.0):
        log = events.log_slow_calls(seconds, sql=sql)
        with pyrqlite.connect(":memory:", autocommit=True) as connection:
            connection.execute("SELECT 'secret'")
        events.listeners.remove(log)
    (record,) = (entry for entry in caplog.records if entry.levelno == logging.WARNING)
    assert record.getMessage().startswith("SELECT took 0.")
    assert ("secret" in record.getMessage()) == is_shown


def test_slow_call_names_retries_and_leader_changes(caplog: pytest.LogCaptureFixture) -> None:
    log = events.log_slow_calls(1)
    events.listeners.remove(log)
    log(Call(0, seconds=2, retries=3))
    log(Call(0, seconds=2, leader_changes=1))
    log(Call(0, seconds=2))
    emit_pending_records()

    assert caplog.messages == [
        "a call took 2.000 s on this machine: 0 requests, 0 conflicts, 3 retries, 0 leader changes",
        "a call took 2.000 s on this machine: 0 requests, 0 conflicts, 0 retries, 1 leader changes",
        "a call took 2.000 s on this machine: 0 requests, 0 conflicts",
    ]


@pytest.mark.parametrize(
    ("sql", "operation"),
    [
        ("/* note */ WITH c (a) AS (VALUES (1), (2)) INSERT INTO t SELECT a FROM c", "INSERT"),
        ("CREATE TRIGGER r AFTER DELETE ON t BEGIN SELECT 1; END;", "CREATE"),
        ("BEGIN; INSERT INTO t VALUES (1); COMMIT", ""),
    ],
)
def test_operation(sql: str, operation: str, calls: list[Call]) -> None:
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.executescript(sql)
    assert calls[-1].operation == operation


@pytest.mark.parametrize(
    ("start", "item"), [("INSERT INTO t VALUES (0)", ", (1)"), ("", "INSERT INTO t VALUES (1);")]
)
def test_reporting_a_call_does_not_grow_with_its_sql(
    start: str, item: str, calls: list[Call]
) -> None:
    def report(count: int) -> None:
        def flow():
            events.record_statement(start + item * count)
            yield from ()

        list(observed(flow(), mock.Mock()))

    shorter = calls_of(partial(report, 5000))
    assert calls_of(partial(report, 30_000)) < 2 * shorter
    assert calls[-1].operation == ("INSERT" if start else "")
