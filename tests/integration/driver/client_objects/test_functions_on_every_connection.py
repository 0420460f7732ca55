"""Python functions and collations work outside the `sqlite3` interface too."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
from pyrqlite import aio
from tests.support.servers import RunningServer

WRITES = [
    "CREATE TABLE town (country TEXT, name TEXT, people INT CHECK (people > 0), slug TEXT, "
    "PRIMARY KEY (country, name))",
    "INSERT INTO town VALUES ('dk', 'Århus', 290, NULL), ('de', 'Gießen', 94, NULL), ('de', 'Ulm', 129, NULL)",
    "UPDATE town SET slug = casefold(name) WHERE country = 'de'",
]
QUERIES = [
    "SELECT people FROM town WHERE casefold(name) = 'århus'",
    "SELECT country, squares(people) FROM town GROUP BY country ORDER BY country",
    "SELECT moving(people) OVER (ORDER BY people ROWS 1 PRECEDING) FROM town ORDER BY people",
    "SELECT slug FROM town ORDER BY name COLLATE by_length",
]


class Squares:
    total = 0

    def step(self, number: int) -> None:
        self.total += number**2

    def inverse(self, number: int) -> None:
        self.total -= number**2

    def value(self) -> int:
        return self.total

    finalize = value


def define(connection: Any, _record: object = None) -> list[Any]:
    return [
        connection.create_function("casefold", 1, str.casefold, deterministic=True),
        connection.create_aggregate("squares", 1, Squares),
        connection.create_window_function("moving", 1, Squares),
        connection.create_collation("by_length", lambda left, right: len(left) - len(right)),
    ]


def results(execute: Callable[[str], Any]) -> list[Any]:
    for sql in WRITES:
        execute(sql)
    return [list(execute(sql)) for sql in QUERIES]


@pytest.fixture
def expected_results() -> list[Any]:
    with closing(sqlite3.connect(":memory:")) as oracle:
        define(oracle)
        return results(oracle.execute)


@pytest.mark.parametrize("autocommit", [False, True])
def test_blocking(server: RunningServer, expected_results: list[Any], autocommit: bool) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=autocommit)) as connection, connection:
        define(connection)
        assert results(connection.execute) == expected_results


def test_asyncio(server: RunningServer, expected_results: list[Any]) -> None:
    async def main() -> list[Any]:
        async with aio.connect(server.url) as connection:
            await asyncio.gather(*define(connection))
            for sql in WRITES:
                await connection.execute(sql)
            return [[row async for row in await connection.execute(sql)] for sql in QUERIES]

    assert asyncio.run(main()) == expected_results


def test_sqlalchemy_connect_event(server: RunningServer, expected_results: list[Any]) -> None:
    engine = create_engine(server.url.replace("http", "rqlite"))
    event.listen(engine, "connect", define)
    with engine.begin() as connection:
        assert results(connection.exec_driver_sql) == expected_results
    engine.dispose()


@pytest.mark.parametrize("scheme", ["rqlite+aiopyrqlite", "sqlite+rqlite"])
def test_async_sqlalchemy_connect_event(
    server: RunningServer, expected_results: list[Any], scheme: str
) -> None:
    async def main() -> None:
        engine = create_async_engine(server.url.replace("http", scheme))
        event.listen(engine.sync_engine, "connect", define)
        async with engine.begin() as connection:
            assert (
                await connection.run_sync(lambda sync: results(sync.exec_driver_sql))
                == expected_results
            )
        await engine.dispose()

    asyncio.run(main())
