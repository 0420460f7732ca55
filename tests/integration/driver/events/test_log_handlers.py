"""Log handlers and listeners can write to the database without recursing, blocking or looping."""

import io
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any, NoReturn, cast

import pytest
import sqlalchemy as sa

import pyrqlite
from pyrqlite import events
from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._runtime import logging as driver_logging
from pyrqlite.node import node_from_url
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.log_handlers import Writer
from tests.support.servers import RunningServer

INSERT = "INSERT INTO log VALUES (?)"
Install = Callable[[logging.Handler], None]


@pytest.fixture
def connection(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as opened:
        opened.executescript("CREATE TABLE log(line); CREATE TABLE t(n)")
        yield opened


@pytest.fixture
def install(connection: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch) -> Iterator[Install]:
    logger = logging.getLogger("pyrqlite")
    monkeypatch.setattr(logger, "handlers", [])
    logger.setLevel(logging.DEBUG)
    yield logger.addHandler
    logger.setLevel(logging.NOTSET)
    events.listeners.clear()


def lines(connection: pyrqlite.Connection) -> list[str]:
    logging.getLogger("pyrqlite").handlers.clear()
    return [line for (line,) in connection.execute("SELECT line FROM log")]


def test_a_handler_on_the_same_connection(
    connection: pyrqlite.Connection, install: Install
) -> None:
    install(Writer(lambda line: connection.execute(INSERT, [line])))
    assert connection.execute("SELECT 5").fetchall() == [(5,)]
    assert 1 <= len(lines(connection)) <= 3


def test_a_handler_does_not_wait_for_the_transaction_that_it_logs(
    server: RunningServer, connection: pyrqlite.Connection, install: Install
) -> None:
    engine = sa.create_engine(server.url.replace("http", "rqlite", 1))
    was_open = []

    def write(line: str) -> None:
        was_open.append(connection.in_transaction)
        with engine.begin() as other:
            other.exec_driver_sql(INSERT, (line,))

    install(Writer(write))
    for sql in ("BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)", "COMMIT"):
        connection.execute(sql)
    assert len(lines(connection)) == len(was_open) > 0
    assert not any(was_open)
    engine.dispose()


def test_a_listener_is_not_notified_of_its_own_calls(
    connection: pyrqlite.Connection, install: Install
) -> None:
    events.listeners.append(lambda call: connection.execute(INSERT, [call.statement]))
    connection.execute("SELECT 1")
    events.listeners.clear()
    assert lines(connection) == ["SELECT 1"]


@pytest.mark.parametrize("io_mode", [SYNC, ASYNCIO], ids=["sync", "asyncio"])
def test_a_warning_waits_for_the_end_of_its_call(
    server: RunningServer, install: Install, io_mode: IOMode
) -> None:
    logger, happened = logging.getLogger("pyrqlite"), list[str]()
    logger.setLevel(logging.WARNING)
    install(Writer(happened.append))

    def rows() -> Iterator[list[int]]:
        driver_logging.logger.warning("warned")
        happened.append("went on")
        yield [1]

    with closing(io_mode.connect(server.url, autocommit=True)) as connection:
        connection.executemany("INSERT INTO t VALUES (?)", rows())
        assert happened == ["went on", "warned"]


@pytest.mark.every_case
@pytest.mark.parametrize("extra", [{}, {"lock": None}, {"lock": False}, {"emit": print}], ids=str)
def test_a_handler_needs_only_a_level_and_handle(
    connection: pyrqlite.Connection, install: Install, extra: dict[str, Any]
) -> None:
    records = list[logging.LogRecord]()
    custom = SimpleNamespace(level=logging.WARNING, handle=records.append, **extra)
    install(cast("logging.Handler", custom))
    console = io.StringIO()
    install(logging.StreamHandler(console))

    driver_logging.warn_now("only for standard handlers")
    driver_logging.logger.warning("warned")
    connection.execute("INSERT INTO t VALUES (1)")

    assert [record.getMessage() for record in records] == ["warned"]
    assert console.getvalue().startswith("only for standard handlers\nwarned\n")


def fail(*_: object, **__: object) -> NoReturn:
    raise LookupError("outside a request")


def test_a_failing_handler_with_failing_standard_error(
    connection: pyrqlite.Connection, install: Install, monkeypatch: pytest.MonkeyPatch
) -> None:
    install(Writer(fail))
    monkeypatch.setattr(sys, "stderr", SimpleNamespace(write=fail))

    assert connection.execute("INSERT INTO t VALUES (1)").rowcount == 1


def test_a_failing_record_factory(
    connection: pyrqlite.Connection, install: Install, capsys: pytest.CaptureFixture[str]
) -> None:
    messages = list[str]()
    install(Writer(messages.append))

    standard_factory = logging.getLogRecordFactory()
    logging.setLogRecordFactory(fail)
    try:
        assert connection.execute("INSERT INTO t VALUES (1)").rowcount == 1
    finally:
        logging.setLogRecordFactory(standard_factory)

    assert any("/db/execute" in message for message in messages)
    assert "outside a request" in capsys.readouterr().err


def test_filters_apply(
    connection: pyrqlite.Connection, install: Install, monkeypatch: pytest.MonkeyPatch
) -> None:
    logger = logging.getLogger("pyrqlite")
    monkeypatch.setattr(logger, "filters", list(logger.filters))
    logger.addFilter(lambda record: record.levelno > logging.DEBUG)
    install(Writer(lambda line: connection.execute(INSERT, [line[:11]])))
    events.log_slow_calls(0)
    connection.execute("SELECT 1")
    assert lines(connection) == ["SELECT took"]


def test_debug_is_not_inherited(
    connection: pyrqlite.Connection, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    connection.execute("SELECT 1")
    assert "pyrqlite" not in {record.name for record in caplog.records}


@pytest.mark.parametrize(("name", "value"), [("autocommit", True), ("isolation_level", None)])
def test_enabling_autocommit_leaves_no_transaction(
    connection: pyrqlite.Connection, install: Install, name: str, value: object
) -> None:
    connection.isolation_level = "DEFERRED"
    connection.execute("INSERT INTO t VALUES (1)")
    install(Writer(lambda line: connection.execute(INSERT, [line])))
    setattr(connection, name, value)
    assert not connection.in_transaction
    assert lines(connection)


def test_an_outage_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyrqlite")
    old, new = node_from_url("http://a:4001"), node_from_url("http://b:4001")
    nodes = NodePool([old, new], clock=iter(range(0, 60_000, 600)).__next__)
    nodes.set_leader(old)
    for _ in range(5):
        nodes.mark_failed(old)
        nodes.set_leader(new)
    nodes.mark_alive(old)
    nodes.mark_alive(old)
    driver_logging.emit_pending_records()
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("WARNING", "http://a:4001 is not responding"),
        ("INFO", "the leader changed from http://a:4001 to http://b:4001"),
        ("INFO", "http://a:4001 is responding again"),
    ]


def test_a_recovery_seen_by_a_handler_is_logged(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO, "pyrqlite")
    node = node_from_url("http://a:4001")
    nodes = NodePool([node])
    handler = Writer(lambda line: nodes.mark_alive(node))
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", [handler])
    nodes.mark_failed(node)
    for _ in range(2):
        driver_logging.emit_pending_records()
    assert caplog.messages == [f"{node} is not responding", f"{node} is responding again"]
