"""A transaction that holds the database lock for long is logged at once, and again at its end."""

import logging
from contextlib import closing
from logging.handlers import QueueHandler
from queue import SimpleQueue

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import pyrqlite
from pyrqlite._database.state import lock_queue
from pyrqlite.events import Call
from tests.support.log_handlers import Writer
from tests.support.servers import RunningServer

INSERT = "INSERT INTO log VALUES (?)"


@pytest.mark.every_case
@pytest.mark.parametrize("shares_connection", [False, True])
def test_custom_handlers_hear_of_the_lock_when_it_ends(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, shares_connection: bool
) -> None:
    console = SimpleQueue[logging.LogRecord]()

    def store(line: str) -> None:
        with holder if shares_connection else other as connection:
            connection.execute(INSERT, [line])

    handlers = [Writer(store), QueueHandler(console)]
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", handlers)
    with (
        closing(pyrqlite.connect(server.url)) as holder,
        closing(pyrqlite.connect(server.url, lock_timeout=1)) as other,
    ):
        holder.executescript("CREATE TABLE log (line)")
        holder.execute("BEGIN IMMEDIATE")
        holder.execute(INSERT, ["secret"])
        holder.execute("SELECT count(*) FROM log")
        monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)
        first = console.get(timeout=30).getMessage()
        other.commit()  # a call on another connection must not deliver a record yet
        assert holder.in_transaction

        holder.commit()
        second = console.get_nowait().getMessage()
        assert holder.execute("SELECT line FROM log").fetchall() == [("secret",), (second,)]

    assert first.startswith("thread 'MainThread' has held the database lock")
    assert second.startswith("thread 'MainThread' held the database lock")
    assert first.endswith(f"began with: {INSERT}")
    assert second.endswith(f"began with: {INSERT}")
    assert console.empty()


def test_first_warning_goes_to_standard_error_if_all_handlers_are_custom(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    console = SimpleQueue[logging.LogRecord]()
    monkeypatch.setattr(logging, "lastResort", QueueHandler(console))
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", [Writer(lambda line: None)])
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "propagate", False)
    monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)

    with closing(pyrqlite.connect(server.url)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        assert "has held the database lock" in console.get(timeout=30).getMessage()
        holder.rollback()


def test_error_tracker_sees_the_warning(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sentry wraps `Logger.callHandlers` instead of adding a handler."""
    tracked: list[logging.LogRecord] = []
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "callHandlers", tracked.append)
    monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)

    with closing(pyrqlite.connect(server.url)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        holder.execute("SELECT 4711")
        holder.rollback()

    assert tracked[-1].getMessage().endswith("began with: SELECT 4711")


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_warning_explains_escalation(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    begin: str,
) -> None:
    with closing(pyrqlite.connect(server.url)) as holder:
        holder.executescript("CREATE TABLE job (id INTEGER PRIMARY KEY)")
        holder.execute(begin)
        for key in range(11):
            holder.execute("SELECT id FROM job WHERE id = ? FOR UPDATE", [key])
        monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)
        holder.rollback()

    assert ("after ten row locks" in caplog.messages[-1]) == (begin == "BEGIN")


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_work_of_the_transaction_is_counted(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    calls: list[Call],
    begin: str,
) -> None:
    with closing(pyrqlite.connect(server.url, isolation_level="DEFERRED")) as holder:
        holder.executescript("CREATE VIRTUAL TABLE log USING fts5(line)")
        for _ in range(2):  # each transaction starts at zero
            calls.clear()
            holder.execute(begin)
            holder.execute(INSERT, ["word"])
            for _ in range(3):
                holder.execute("SELECT * FROM log WHERE log MATCH 'word'")
            requests = sum(len(call.requests) for call in calls)
            dry_runs = sum(len(call.dry_runs) for call in calls)
            with monkeypatch.context() as patch:
                patch.setattr(lock_queue, "SLOW_SECONDS", 0)
                holder.rollback()

    assert dry_runs >= 3
    assert f"It ran 4 statements ({requests} requests, {dry_runs} dry runs)." in caplog.messages[-1]


def test_long_statement_is_shortened(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    keys = list(range(3000))
    placeholders = ", ".join("?" for _ in keys)
    columns = ", ".join(["job.is_done"] * 100)

    with closing(pyrqlite.connect(server.url)) as holder:
        holder.executescript("CREATE TABLE job (id INTEGER PRIMARY KEY, is_done)")
        holder.execute("BEGIN IMMEDIATE")
        holder.execute(f"SELECT {columns} FROM job WHERE id IN ({placeholders})", keys)
        monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)
        holder.rollback()

    message = caplog.messages[-1]
    assert "began with: SELECT job.is_done, " in message
    assert " ... " in message
    assert message.endswith("FROM job WHERE id IN (?, ..., ?)")
    assert len(message) < 400


class Base(DeclarativeBase):
    pass


class Log(Base):
    __tablename__ = "log"
    line: Mapped[str] = mapped_column(primary_key=True)


@pytest.mark.every_case
@pytest.mark.parametrize("flushes", [False, True])
def test_handler_keeps_using_its_sqlalchemy_session(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, flushes: bool
) -> None:
    console = SimpleQueue[logging.LogRecord]()
    engine = sa.create_engine(server.url.replace("http", "sqlite+rqlite", 1))
    Base.metadata.create_all(engine)

    def store(line: str) -> None:
        if flushes:
            session.add(Log(line=line))
        else:
            session.execute(sa.insert(Log).values(line=line))
        session.commit()

    handlers = [Writer(store), QueueHandler(console)]
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", handlers)
    with Session(engine) as session:
        with engine.begin() as holder:
            holder.execute(sa.insert(Log).values(line="work"))
            monkeypatch.setattr(lock_queue, "SLOW_SECONDS", 0)
            console.get(timeout=30)

        messages = [console.get_nowait().getMessage() for _ in range(console.qsize())]
        [line] = [message for message in messages if "has held" not in message]
        assert set(session.scalars(sa.select(Log.line))) == {"work", line}
    engine.dispose()
