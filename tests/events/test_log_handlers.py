"""Log handlers and listeners can write to the database without recursing, blocking or looping."""

from __future__ import annotations

import logging
import queue
from collections.abc import Callable, Iterator
from contextlib import closing
from logging.handlers import QueueHandler, QueueListener

import pytest
import sqlalchemy as sa

import pyrqlite
from pyrqlite import events
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.servers import RunningServer

INSERT = "INSERT INTO log VALUES (?)"
Install = Callable[[logging.Handler], None]


class Writer(logging.Handler):
    def __init__(self, write: Callable[[str], object]) -> None:
        super().__init__()
        self.write = write

    def emit(self, record: logging.LogRecord) -> None:
        self.write(record.getMessage())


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


@pytest.mark.parametrize("is_own_worker", [False, True])
def test_draining_a_log_queue_adds_no_records(
    connection: pyrqlite.Connection, install: Install, is_own_worker: bool
) -> None:
    records: queue.Queue[logging.LogRecord] = queue.Queue()
    writer = Writer(lambda line: connection.execute(INSERT, [line]))
    install(QueueHandler(records))
    events.log_slow_calls(0)
    connection.execute("SELECT 1")
    for _ in range(records.qsize()):
        (writer.emit if is_own_worker else QueueListener(records, writer).handle)(records.get())
    assert records.empty()
    assert lines(connection)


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
        logger.warning("warned")
        happened.append("went on")
        yield [1]

    with closing(io_mode.connect(server.url, autocommit=True)) as connection:
        connection.executemany("INSERT INTO t VALUES (?)", rows())
        assert happened == ["went on", "warned"]
