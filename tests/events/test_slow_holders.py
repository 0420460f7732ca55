"""A transaction that holds the database lock for long is logged while it still holds the lock."""

from __future__ import annotations

import logging
from contextlib import closing
from queue import SimpleQueue

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import pyrqlite
from pyrqlite._base import lease_renewal
from tests.events.test_log_handlers import Writer
from tests.support.servers import RunningServer

INSERT = "INSERT INTO log VALUES (?)"


@pytest.mark.every_case
@pytest.mark.parametrize("shares_connection", [False, True])
def test_only_handlers_that_use_the_database_wait(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, shares_connection: bool
) -> None:
    console = SimpleQueue[str]()

    def store(line: str) -> None:
        with holder if shares_connection else other as connection:
            connection.execute(INSERT, [line])

    handlers = [Writer(store), Writer(console.put)]
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", handlers)
    with (
        closing(pyrqlite.connect(server.url)) as holder,
        closing(pyrqlite.connect(server.url, lock_timeout=1)) as other,
    ):
        holder.executescript("CREATE TABLE log (line)")
        holder.execute("BEGIN IMMEDIATE")
        holder.execute(INSERT, ["secret"])
        holder.execute("SELECT count(*) FROM log")
        monkeypatch.setattr(lease_renewal, "_SLOW_SECONDS", 0)
        line = console.get(timeout=30)
        other.commit()  # a call on another connection must not deliver the record yet
        assert holder.in_transaction
        holder.commit()
        assert holder.execute("SELECT line FROM log").fetchall() == [("secret",), (line,)]
    assert line.startswith("thread 'MainThread' has held the database lock")
    assert line.endswith(f"began with: {INSERT}")
    assert console.empty()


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
    console = SimpleQueue[str]()
    engine = sa.create_engine(server.url.replace("http", "sqlite+rqlite", 1))
    Base.metadata.create_all(engine)

    def store(line: str) -> None:
        if flushes:
            session.add(Log(line=line))
        else:
            session.execute(sa.insert(Log).values(line=line))
        session.commit()

    handlers = [Writer(store), Writer(console.put)]
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", handlers)
    with Session(engine) as session:
        with engine.begin() as holder:
            holder.execute(sa.insert(Log).values(line="work"))
            with monkeypatch.context() as patch:
                patch.setattr(lease_renewal, "_SLOW_SECONDS", 0)
                line = console.get(timeout=30)
        assert set(session.scalars(sa.select(Log.line))) == {"work", line}
    engine.dispose()
