"""`run_transaction` does not retry once any engine has committed a write."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, event, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from sqlalchemy_rqlite import aio, run_transaction
from tests.support.clients import as_another_client

LOG = text("INSERT INTO log VALUES (1)")


def run(engine: Engine, sql: str) -> Any:
    with engine.begin() as connection:
        result = connection.exec_driver_sql(sql)
        return result.scalar() if result.returns_rows else None


@pytest.fixture(autouse=True)
def tables(engine: Engine) -> None:
    run(engine, "CREATE TABLE counter AS SELECT 0 AS n")
    run(engine, "CREATE TABLE log (x)")


@pytest.fixture
def sqlite(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/other.db")
    run(engine, "CREATE TABLE log (x)")
    yield engine
    engine.dispose()


def increment(bind: Any, engine: Engine) -> None:
    """Increment the counter, with a conflict on the first attempt."""
    seen = bind.scalar(text("SELECT n FROM counter"))
    as_another_client(run, engine, "UPDATE counter SET n = 10")
    bind.execute(text("UPDATE counter SET n = :n"), {"n": seen + 1})


@pytest.mark.parametrize("way", ["commit", "autocommit", "later"])
@pytest.mark.parametrize("kind", ["engine", "sqlite"])
def test_another_connection(
    kind: str, way: str, engine: Engine, request: pytest.FixtureRequest
) -> None:
    second: Engine = request.getfixturevalue(kind)
    with second.connect() as other:
        if way == "autocommit":
            other.execution_options(isolation_level="AUTOCOMMIT")

        def function(connection: Any) -> None:
            other.execute(LOG)
            if way != "later":
                other.commit() if way == "commit" else other.rollback()
            increment(connection, engine)

        with pytest.raises(OperationalError):
            run_transaction(engine, function)
        other.commit()
    assert run(second, "SELECT count(*) FROM log") == 1


def test_reads_and_undone_writes_do_not_count(engine: Engine, sqlite: Engine) -> None:
    def function(connection: Any) -> None:
        run(sqlite, "SELECT * FROM log")
        with sqlite.connect() as other:
            other.execute(LOG)
        increment(connection, engine)

    run_transaction(engine, function)
    assert run(engine, "SELECT n FROM counter") == 11


# SQLAlchemy warns if it rolls back a session after one of its binds has committed.
@pytest.mark.filterwarnings("ignore:transaction already deassociated")
def test_session_with_two_binds(engine: Engine, sqlite: Engine) -> None:
    """SQLAlchemy commits the binds in arbitrary order."""

    def function(session: Session) -> None:
        session.execute(LOG, bind_arguments={"bind": sqlite})
        increment(session, engine)

    for count in range(1, 9):
        run(engine, "UPDATE counter SET n = 0")
        with suppress(OperationalError):
            run_transaction(sessionmaker(engine), function)
        assert run(sqlite, "SELECT count(*) FROM log") == count


@pytest.mark.parametrize("writes", [False, True])
def test_conflict_in_a_hook_after_the_commit(writes: bool, engine: Engine) -> None:
    sessions = sessionmaker(engine)
    mails: list[int] = []
    event.listen(sessions, "after_commit", lambda _: mails.append(1))

    @event.listens_for(sessions, "after_commit")
    def count(session: Session) -> None:
        with engine.begin() as connection:
            increment(connection, engine)

    with pytest.raises(OperationalError):
        run_transaction(
            sessions, lambda session: session.execute(LOG if writes else text("SELECT 1"))
        )
    assert (mails, run(engine, "SELECT count(*) FROM log")) == ([1], writes)


def test_commit_inside_the_function(engine: Engine) -> None:
    def function(connection: Any) -> None:
        connection.execute(LOG)
        connection.commit()
        with engine.begin() as second:
            increment(second, engine)

    with pytest.raises(OperationalError):
        run_transaction(engine, function)
    assert run(engine, "SELECT count(*) FROM log") == 1


@pytest.mark.parametrize("kind", ["engine", "sqlite"])
def test_asyncio(kind: str, engine: Engine, request: pytest.FixtureRequest) -> None:
    second: Engine = request.getfixturevalue(kind)
    driver = "sqlite+aiosqlite" if kind == "sqlite" else "rqlite+aiopyrqlite"

    async def main() -> None:
        ours = create_async_engine(engine.url.set(drivername="rqlite+aiopyrqlite"))
        theirs = create_async_engine(second.url.set(drivername=driver))

        async def function(connection: AsyncConnection) -> None:
            async with theirs.begin() as other:
                await other.execute(LOG)
            await connection.run_sync(increment, engine)

        with pytest.raises(OperationalError):
            await aio.run_transaction(ours, function)
        await ours.dispose()
        await theirs.dispose()

    asyncio.run(main())
    assert run(second, "SELECT count(*) FROM log") == 1
