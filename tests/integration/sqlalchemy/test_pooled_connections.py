"""A pooled connection works on any event loop and keeps no state from its previous checkout."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, event, exc, text
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine

import pyrqlite
from tests.support.engines import MakeEngine
from tests.support.interrupts import time_limit
from tests.support.io_modes import IOMode
from tests.support.meter import measure
from tests.support.servers import RunningServer

READ = text("SELECT n FROM t")


@pytest.fixture(autouse=True)
def other(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0)"
        )
        yield connection


def async_engine(url: str, **options: Any) -> AsyncEngine:
    return create_async_engine(f"sqlite+rqlite://{url.partition('://')[2]}", **options)


async def increment(engine: AsyncEngine, tasks: int) -> None:
    async def one() -> None:
        async with engine.begin() as connection:
            await connection.execute(text("UPDATE t SET n = n + 1"))

    await asyncio.gather(*[one() for _ in range(tasks)])


class TestLoops:
    def test_consecutive_event_loops(self, url: str, other: pyrqlite.Connection) -> None:
        engine = async_engine(url, pool_size=1, max_overflow=0)
        for _ in range(3):
            asyncio.run(increment(engine, 3))  # two of them wait for the pool
        asyncio.run(engine.dispose())
        assert other.execute("SELECT n FROM t").fetchall() == [(9,)]

    def test_in_threads(self, url: str, other: pyrqlite.Connection) -> None:
        engine = async_engine(url, pool_size=3, max_overflow=0)
        start = threading.Barrier(4)

        def work(_: int) -> None:
            start.wait()
            for _ in range(2):
                asyncio.run(increment(engine, 2))

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(work, range(4)))
        asyncio.run(engine.dispose())
        assert other.execute("SELECT n FROM t").fetchall() == [(16,)]

    def test_pool_checkout_times_out(self, url: str) -> None:
        engine = async_engine(url, pool_size=1, max_overflow=0, pool_timeout=0)

        async def main() -> None:
            async with engine.connect():
                with pytest.raises(exc.TimeoutError):
                    await engine.connect()
            await increment(engine, 1)
            await engine.dispose()

        asyncio.run(main())


class TestInterruptions:
    @pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
    def test_next_checkout_is_not_interrupted(self, make_engine: MakeEngine, level: str) -> None:
        engine = make_engine(isolation_level=level)
        with engine.connect() as connection, time_limit(connection.connection.driver_connection):
            connection.execute(text("UPDATE t SET n = 1"))
            connection.commit()
        with engine.connect() as connection:
            assert connection.scalar(READ) == 1

    @pytest.mark.parametrize("exactly_once", [False, True])
    def test_rollback_clears_pending_interruptions(
        self, server: RunningServer, io_mode: IOMode, exactly_once: bool
    ) -> None:
        with closing(io_mode.connect(server.url, exactly_once=exactly_once)) as connection:
            connection.execute("UPDATE t SET n = 1")
            with time_limit(connection):
                connection.commit()
            connection.rollback()
            connection.execute("UPDATE t SET n = n + 1")
            connection.commit()
            assert connection.execute("SELECT n FROM t").fetchall() == [(2,)]


@pytest.mark.parametrize(("query", "confirmed"), [("", 0), ("?level=auto", 1)])
def test_reads_after_a_conflict(
    url: str, other: pyrqlite.Connection, query: str, confirmed: int
) -> None:
    engine: Engine = create_engine(url + query)

    def conflict() -> None:
        with engine.connect() as connection:
            connection.execute(text(f"UPDATE t SET n = {connection.scalar(READ) + 1}"))
            other.execute("UPDATE t SET n = n + 7")
            with pytest.raises(exc.OperationalError):
                connection.commit()

    def page() -> None:
        with engine.connect() as connection:
            for number in range(3):
                connection.execute(text(f"SELECT n + {number} FROM t"))

    for _ in range(2):  # the first run creates the driver's tables
        conflict()
        first, second = measure(page), measure(page)
    engine.dispose()
    # The driver cannot distinguish the first page view from a retry of the transaction.
    assert sum("level=linearizable" in request.target for request in first.requests) == confirmed
    assert not any("level=linearizable" in request.target for request in second.requests)
    assert second.entries == 0
    assert all(query[1:] in request.target for request in second.requests)


def test_first_connection_has_the_same_settings_as_later_ones(server: RunningServer) -> None:
    url = server.url.replace("http", "sqlite+rqlite") + "?isolation_level=READ_COMMITTED"
    engine = create_engine(url)

    @event.listens_for(engine, "connect")
    def use_autocommit(connection: Any, record: object) -> None:
        connection.isolation_level = None

    with engine.connect() as first, engine.connect() as second:
        assert first.get_isolation_level() == second.get_isolation_level()
    engine.dispose()
