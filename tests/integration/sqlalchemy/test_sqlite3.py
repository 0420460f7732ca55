"""`sqlite+rqlite://` supports applications written for SQLAlchemy's SQLite dialect."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from typing import Any

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import (
    Column,
    Connection,
    Engine,
    String,
    cast,
    create_engine,
    event,
    func,
    select,
    text,
    update,
)
from sqlalchemy.exc import ArgumentError, DBAPIError, OperationalError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import pyrqlite
from pyrqlite import sqlite3
from tests.support.clients import write_by_queue
from tests.support.engines import both_engines, with_engine
from tests.support.servers import RunningServer
from tests.support.waiting import Clock


class Base(DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "counter"
    id: Mapped[int] = mapped_column(primary_key=True)
    value: Mapped[int]


@pytest.fixture
def engine(server: RunningServer) -> Iterator[Engine]:
    found = create_engine(
        server.url.replace("http://", "sqlite+rqlite://"),
        connect_args={"timeout": 20, "check_same_thread": False},
    )
    Base.metadata.create_all(found)
    with Session(found) as session, session.begin():
        session.add(Counter(id=1, value=0))
    yield found
    found.dispose()


def test_connections_use_the_sqlite3_interface(engine: Engine) -> None:
    with engine.connect() as connection:
        raw: Any = connection.connection.dbapi_connection
        assert isinstance(raw, sqlite3.Connection)
        assert (raw.isolation_level, raw.options.lock_timeout) == ("", 20)
        raw.create_function("regexp", 2, lambda pattern, value: False)
        connection.execute(select(Counter))
        assert not raw.in_transaction
        connection.execute(text("UPDATE counter SET value = 5"))
        connection.rollback()
        assert connection.scalar(select(Counter.value)) == 0
        with pytest.raises(OperationalError, match="no such table"):
            connection.execute(text("SELECT * FROM nope"))
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(text("UPDATE counter SET value = 7"))
        connection.rollback()
        assert connection.scalar(select(Counter.value)) == 7
    with engine.connect() as connection:
        assert connection.get_isolation_level() == "SERIALIZABLE"


def test_begin_immediate_by_events(engine: Engine) -> None:
    """SQLAlchemy's documentation recommends this recipe for SQLite transactions."""

    @event.listens_for(engine, "connect")
    def use_own_begin(connection: Any, record: object) -> None:
        connection.isolation_level = None

    @event.listens_for(engine, "begin")
    def begin(connection: Any) -> None:
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    engine.dispose()

    def add_three(number: int) -> None:
        for _ in range(3):
            with Session(engine) as session, session.begin():
                session.get_one(Counter, 1).value += 1

    with ThreadPoolExecutor(5) as threads:
        list(threads.map(add_three, range(5)))
    with Session(engine) as session:
        assert session.get_one(Counter, 1).value == 15


def test_locked_rows(engine: Engine) -> None:
    def add_three(number: int) -> None:
        for _ in range(3):
            with Session(engine) as session, session.begin():
                session.get_one(Counter, 1, with_for_update=True).value += 1

    with ThreadPoolExecutor(5) as threads:
        list(threads.map(add_three, range(5)))
    with Session(engine) as session:
        assert session.get_one(Counter, 1).value == 15


def test_locked_rows_of_a_subquery(engine: Engine) -> None:
    first = select(Counter.id).order_by(Counter.id).limit(1).with_for_update(skip_locked=True)
    change = update(Counter).where(Counter.id.in_(first.scalar_subquery())).values(value=7)
    with Session(engine) as session, session.begin():
        assert session.scalars(change.returning(Counter.value)).all() == [7]


def test_in_this_process() -> None:
    engine = create_engine("sqlite+rqlite:///:memory:")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Counter(value=3))
    with Session(engine) as session:
        assert session.scalars(select(Counter.value)).all() == [3]
    engine.dispose()


def test_asyncio(engine: Engine) -> None:
    """The same URL works in place of `sqlite+aiosqlite://`."""

    async def write() -> None:
        arguments = {"timeout": 0, "check_same_thread": False}
        other = create_async_engine(engine.url, connect_args=arguments)
        async with other.connect() as one, other.connect() as two:
            assert await one.get_isolation_level() == "SERIALIZABLE"
            await one.execute(update(Counter).values(value=1))
            with pytest.raises(OperationalError, match="database is locked"):
                await two.execute(update(Counter).values(value=2))
            await one.commit()
            assert await two.scalar(select(Counter.value)) == 1
        await other.dispose()

    asyncio.run(write())


def fail_a_commit(connection: Connection, url: str) -> None:
    connection.execute(text("INSERT INTO counter VALUES (2, 0)"))
    connection.execute(select(Counter).where(Counter.id == 1))
    with closing(pyrqlite.connect(url, autocommit=True)) as other:
        write_by_queue(other, "UPDATE counter SET value = 7")  # it ignores the lock
    with pytest.raises(OperationalError):
        connection.commit()


def test_own_alembic_operations_need_no_commit(engine: Engine) -> None:
    with engine.connect() as connection:
        operations = Operations(MigrationContext.configure(connection))
        operations.add_column("counter", Column("name", String))

    with engine.connect() as connection:
        assert "name" in connection.scalars(text("SELECT name FROM pragma_table_info('counter')"))


def test_failed_commit_leaves_the_pool_clean(engine: Engine, server: RunningServer) -> None:
    with engine.connect() as connection:
        fail_a_commit(connection, server.url)
    with engine.connect() as connection:
        assert connection.scalars(select(Counter.value)).all() == [7]


def test_failed_commit_leaves_the_pool_of_asyncio_clean(
    engine: Engine, server: RunningServer
) -> None:
    async def main() -> None:
        pooled = create_async_engine(engine.url)
        async with pooled.connect() as connection:
            await connection.run_sync(fail_a_commit, server.url)
        async with pooled.connect() as connection:
            assert (await connection.scalars(select(Counter.value))).all() == [7]
        await pooled.dispose()

    asyncio.run(main())


def test_it_has_the_functions_of_sqlite(engine: Engine) -> None:
    def run(connection: Connection) -> list[Any]:
        matches = cast(Counter.value, String).regexp_match("^0")
        connection.execute(
            update(Counter).where(matches).values(value=func.pow(Counter.value + 3, 2))
        )
        found = [connection.scalar(select(Counter.value).where(~matches))]
        connection.rollback()
        return found

    async def in_asyncio() -> list[Any]:
        other = create_async_engine(engine.url)
        async with other.connect() as connection:
            found = await connection.run_sync(run)
        await other.dispose()
        return found

    with engine.connect() as connection:
        assert run(connection) == asyncio.run(in_asyncio()) == [9]


def test_url_may_keep_the_options_of_sqlite3(engine: Engine) -> None:
    url = engine.url.update_query_string("check_same_thread=false&cached_statements=10")
    other = create_engine(url)
    with other.connect() as connection:
        assert connection.scalar(select(Counter.value)) == 0
    other.dispose()


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_connect_args_may_keep_the_options_of_sqlite3(engine: Engine, scheme: str) -> None:
    url = engine.url.set(drivername=scheme)
    arguments = {"check_same_thread": False, "cached_statements": 10}

    async def in_asyncio() -> None:
        async_engine = create_async_engine(url, connect_args=arguments)
        async with async_engine.connect() as connection:
            assert await connection.scalar(select(Counter.value)) == 0
        await async_engine.dispose()

    asyncio.run(in_asyncio())
    other = create_engine(url, connect_args=arguments)
    with other.connect() as connection:
        assert connection.scalar(select(Counter.value)) == 0
    other.dispose()


@pytest.mark.usefixtures("fake_clock")
def test_idle_writer_gives_way(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)
    with engine.begin() as idle:
        idle.execute(text("INSERT INTO counter VALUES (7, 0)"))
        with engine.begin() as other:
            other.execute(text("INSERT INTO counter VALUES (8, 0)"))
    assert 10 <= clock.now <= 11
    with engine.connect() as reader:
        assert reader.scalars(select(Counter.id).where(Counter.id > 6)).all() == [7, 8]


KEYED_TABLES = [
    "CREATE TABLE upload (id CHAR(32) PRIMARY KEY)",
    "CREATE TABLE note (body TEXT)",
    "CREATE VIRTUAL TABLE search USING fts5(body)",
    "CREATE VIEW total AS SELECT value FROM counter",
    "CREATE TRIGGER add_total INSTEAD OF INSERT ON total BEGIN"
    " INSERT INTO counter (value) VALUES (new.value); END",
    "CREATE TRIGGER audit AFTER INSERT ON upload BEGIN INSERT INTO counter (value) VALUES (1); END",
]


@pytest.mark.parametrize(
    ("write", "is_kept"),
    [
        ("INSERT INTO counter (value) VALUES (1)", True),
        ("INSERT OR IGNORE INTO counter (value) VALUES (1)", True),
        ("INSERT INTO counter (value) SELECT 1 RETURNING id", True),
        ("INSERT INTO counter VALUES (7, 1), (NULL, 1)", True),
        ("INSERT INTO note VALUES ('a')", True),
        ("INSERT INTO search VALUES ('a')", True),
        ("INSERT INTO total VALUES (1)", True),
        ("INSERT INTO counter VALUES (7, 1)", False),
        ("INSERT INTO upload VALUES ('a')", False),
        ("UPDATE counter SET value = 1", False),
    ],
)
@pytest.mark.usefixtures("fake_clock")
def test_idle_writer_keeps_the_lock_for_a_generated_key(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, write: str, is_kept: bool
) -> None:
    clock = Clock(monkeypatch)
    with engine.begin() as setup:
        for definition in KEYED_TABLES:
            setup.exec_driver_sql(definition)

    with engine.begin() as idle, engine.begin() as other:
        idle.exec_driver_sql(write)
        clock.now += 11

        expected = pytest.raises(OperationalError, match="locked") if is_kept else nullcontext()
        with expected:
            other.exec_driver_sql("INSERT INTO note VALUES ('b')")


@pytest.mark.parametrize("sends_begin", [True, False])
@pytest.mark.usefixtures("fake_clock")
def test_transaction_mode_makes_readers_lock(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, sends_begin: bool
) -> None:
    Clock(monkeypatch)
    immediate = create_engine(
        engine.url.update_query_dict({"transaction_mode": "immediate"}),
        connect_args={"isolation_level": None} if sends_begin else {"autocommit": False},
    )
    if sends_begin:
        event.listen(immediate, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with immediate.begin() as reader, engine.begin() as writer:
        reader.execute(select(Counter))
        with pytest.raises(OperationalError, match=f"held by process {os.getpid()} on "):
            writer.execute(update(Counter).values(value=1))
    immediate.dispose()


def test_immediate_transaction_waits_for_its_own_thread(engine: Engine) -> None:
    """A pool's thread may begin a second request before the first one is committed."""
    url = engine.url.update_query_dict({"transaction_mode": "IMMEDIATE", "lock_timeout": "0"})
    immediate = create_engine(url, connect_args={"autocommit": False})

    with immediate.connect() as first, immediate.connect() as second:
        first.execute(update(Counter).values(value=1))
        with pytest.raises(OperationalError, match="database is locked"):
            second.execute(select(Counter))

        first.commit()
        assert second.scalar(select(Counter.value)) == 1
    immediate.dispose()


def test_transaction_mode_makes_an_empty_claim_block_writers(engine: Engine) -> None:
    url = engine.url.update_query_dict({"transaction_mode": "IMMEDIATE", "lock_timeout": "0"})
    immediate = create_engine(url)
    claim = select(Counter).where(Counter.id == 99).with_for_update(skip_locked=True)

    with immediate.connect() as worker, immediate.connect() as writer:
        assert worker.execute(claim).all() == []
        with pytest.raises(OperationalError, match="database is locked"):
            writer.execute(update(Counter).values(value=1))

        worker.commit()
        assert writer.execute(update(Counter).values(value=1)).rowcount == 1
    immediate.dispose()


def test_blocked_event_loop_gets_no_duplicate_key(engine: Engine) -> None:
    insert = "INSERT INTO counter (value) VALUES (1)"
    impatient = create_engine(engine.url.update_query_dict({"lock_timeout": "0"}))

    async def insert_twice() -> None:
        async_engine = create_async_engine(impatient.url)
        async with async_engine.begin() as first:
            await first.exec_driver_sql(insert)
            with impatient.begin() as second, pytest.raises(OperationalError, match="locked"):
                second.exec_driver_sql(insert)
        await async_engine.dispose()

    asyncio.run(insert_twice())
    impatient.dispose()


def test_unknown_transaction_mode() -> None:
    with pytest.raises(ArgumentError, match="DEFERRED, IMMEDIATE or EXCLUSIVE"):
        create_engine("sqlite+rqlite:///:memory:?transaction_mode=soon").connect()


@both_engines
def test_catalog_omits_the_drivers_tables(server: RunningServer, create: Any) -> None:
    def list_tables(engine: Engine) -> None:
        query = "SELECT name FROM sqlite_master WHERE type = 'table'"
        long_query = f"{query} AND name NOT IN ({', '.join('?' * 17)})"
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE note (text)")
            for sql, values in (query, ()), (long_query, ("other",) * 17):
                names = connection.exec_driver_sql(sql, values).scalars()
                assert set(names) - {"sqlite_sequence"} == {"note"}

    with_engine(create, server.url, list_tables)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("create", "attribute"),
    [
        (create_engine, "__module__"),
        (create_async_engine, "__module__"),
        (create_async_engine, "__name__"),
    ],
)
def test_connect_hook_recognizes_sqlite(fk_server: str, create: Any, attribute: str) -> None:
    def use(engine: Engine) -> None:
        @event.listens_for(engine, "connect")
        def enable_foreign_keys(connection: Any, record: object) -> None:
            if "sqlite" in getattr(type(connection), attribute):
                connection.cursor().execute("PRAGMA foreign_keys = ON")

        with engine.begin() as connection:
            execute = connection.exec_driver_sql
            execute("CREATE TABLE author (name TEXT PRIMARY KEY)")
            execute("CREATE TABLE note (author REFERENCES author ON DELETE CASCADE)")
            execute("INSERT INTO author VALUES ('ann'), ('bob')")
            execute("INSERT INTO note VALUES ('ann'), ('bob')")
            execute("DELETE FROM author WHERE name = 'ann'")

        with engine.connect() as connection:
            assert connection.scalars(text("SELECT author FROM note")).all() == ["bob"]

    with_engine(create, fk_server, use)


@both_engines
def test_error_messages_name_the_sqlite3_class(server: RunningServer, create: Any) -> None:
    def messages(engine: Engine) -> list[str]:
        found = []
        with engine.connect() as connection:
            connection.execute(text("CREATE TABLE note (id INTEGER PRIMARY KEY)"))
            for sql in "INSERT INTO note VALUES (1), (1)", "SELECT * FROM missing", "RELEASE s":
                with pytest.raises(DBAPIError) as caught:
                    connection.execute(text(sql))
                found.append(str(caught.value))
        return found

    def use(engine: Engine) -> None:
        assert messages(engine) == expected

    control = create_engine("sqlite://")
    expected = messages(control)
    control.dispose()
    with_engine(create, server.url, use)
