"""How conflicts reach a SQLAlchemy application, and how its retries finish."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import Engine, insert, select
from sqlalchemy.exc import IntegrityError, InvalidRequestError, OperationalError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import pyrqlite
from sqlalchemy_rqlite import aio, run_transaction
from tests.integration.sqlalchemy.models import Author, Base
from tests.support.clients import write_unless_locked
from tests.support.servers import RunningServer


@pytest.fixture
def rival(server: RunningServer, engine: Engine) -> Iterator[pyrqlite.Connection]:
    Base.metadata.create_all(engine)
    with closing(pyrqlite.connect(server.url, autocommit=True, lock_timeout=0)) as connection:
        yield connection


@pytest.mark.parametrize("opener", [Session, Engine.connect])
def test_racing_duplicate(opener: Any, engine: Engine, rival: pyrqlite.Connection) -> None:
    with opener(engine) as client:
        client.execute(insert(Author).values(name="bob"))
        client.execute(insert(Author).values(name="ann"))
        rival.execute("INSERT INTO author (name) VALUES ('ann')")
        with pytest.raises(IntegrityError):
            client.commit()
        with pytest.raises(InvalidRequestError):
            client.execute(insert(Author).values(name="eve"))
        client.rollback()
        assert client.scalars(select(Author.name)).all() == ["ann"]


def test_message_names_the_remedies(engine: Engine, rival: pyrqlite.Connection) -> None:
    with Session(engine) as session:
        session.scalars(select(Author)).all()
        with pytest.raises(InvalidRequestError, match=r"call rollback\(\) first"):
            run_transaction(session, lambda _: None)
        session.add(Author(name="bob"))
        rival.execute("INSERT INTO author (name) VALUES ('ann')")
        with pytest.raises(OperationalError, match=r"run_transaction.*sqlite\+rqlite://"):
            session.commit()


@pytest.mark.parametrize("kind", ["engine", "binds", "scoped", "async engine", "async session"])
def test_fourth_attempt_locks(kind: str, engine: Engine, rival: pyrqlite.Connection) -> None:
    overtaken = []

    def work(client: Any) -> None:
        count = len(client.execute(select(Author)).all())
        overtaken.append(write_unless_locked(rival, f"INSERT INTO author (name) VALUES ({count})"))
        client.execute(insert(Author).values(name="last"))

    async def run_async() -> None:
        async_engine = create_async_engine(engine.url.set(drivername="rqlite"))
        bind: Any = async_engine if kind == "async engine" else async_sessionmaker(async_engine)
        await aio.run_transaction(bind, lambda client: client.run_sync(work))
        await async_engine.dispose()

    binds: dict[str, Any] = {
        "engine": engine,
        "binds": sessionmaker(binds={Author: engine}),
        "scoped": scoped_session(sessionmaker(engine)),
    }
    if kind in binds:
        run_transaction(binds[kind], work)
    else:
        asyncio.run(run_async())
    assert overtaken == [True, True, True, False]
