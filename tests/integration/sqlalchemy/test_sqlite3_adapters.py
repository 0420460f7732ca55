"""`sqlite+rqlite://` uses the adapters and converters of `sqlite3`, also with asyncio."""

import datetime
import json
import math
import sqlite3
from typing import Any
from unittest import mock

import pytest
from sqlalchemy import Engine, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
from tests.support.engines import both_engines, with_engine
from tests.support.servers import RunningServer

OPTIONS = {"connect_args": {"detect_types": sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES}}


def tokens(engine: Engine) -> list[Any]:
    noon = datetime.datetime(2026, 3, 1, 12)
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE token (expires TEXT, scopes json)")
        run("INSERT INTO token VALUES (?, ?)", [(noon, "[1]"), (noon.replace(hour=8), "")])
        result = run("SELECT *, '2' AS \"n [json]\" FROM token WHERE expires <= ?", (noon,))
        found = [list(result.keys()), *map(tuple, result)]

        run("CREATE TABLE reading (value REAL)")
        run("INSERT INTO reading VALUES (?)", [(math.nan,), (1.5,)])
        found += map(tuple, run("SELECT value, :gap FROM reading", {"gap": math.nan}))

        sql = "SELECT scopes FROM token WHERE expires = ?"
        return found + list(map(tuple, run(sql, (noon,), {"stream_results": True})))


@both_engines
def test_as_on_sqlite(server: RunningServer, create: Any) -> None:
    with mock.patch.dict(sqlite3.adapters), mock.patch.dict(sqlite3.converters):
        sqlite3.register_adapter(datetime.datetime, datetime.datetime.isoformat)
        sqlite3.register_converter("json", json.loads)

        oracle = create_engine("sqlite://", **OPTIONS)
        expected = tokens(oracle)
        oracle.dispose()

        seen: list[Any] = []
        with_engine(create, server.url, lambda engine: seen.extend(tokens(engine)), **OPTIONS)
    assert seen == expected


def value_of(url: str, declared: str, stored: Any) -> Any:
    """Store a value in a column of a declared type, and read it back with asyncio."""
    found = []

    def work(engine: Engine) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(f"CREATE TABLE setting (value {declared})")
            connection.exec_driver_sql("INSERT INTO setting VALUES (?)", (stored,))
            found.append(connection.exec_driver_sql("SELECT value FROM setting").scalar())

    with_engine(create_async_engine, url, work, **OPTIONS)
    return found[0]


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["DATE", "BOOL"])
def test_own_converter_for_a_name_that_libraries_use(server: RunningServer, name: str) -> None:
    with mock.patch.dict(sqlite3.converters):
        sqlite3.register_converter(name, bytes.upper)

        assert value_of(server.url, name, "soon") == b"SOON"


class Point:
    pass


@both_engines
def test_drivers_entries_precede_the_standard_modules(server: RunningServer, create: Any) -> None:
    def work(engine: Engine) -> None:
        with engine.begin() as connection:
            run = connection.exec_driver_sql
            run("CREATE TABLE shape (value json)")
            run("INSERT INTO shape VALUES (?)", (Point(),))
            run("INSERT INTO shape VALUES (?)", [(Point(),), (datetime.time(12),)])
            assert run("SELECT * FROM shape").scalars().all() == ["driver", "driver", "12:00:00"]

    def of_pandas(time: datetime.time) -> str:
        return time.isoformat("microseconds")

    of_pandas.__module__ = "pandas.io.sql"
    with mock.patch.dict(sqlite3.adapters), mock.patch.dict(sqlite3.converters):
        sqlite3.register_adapter(datetime.time, of_pandas)
        sqlite3.register_adapter(Point, lambda _: "sqlite3")
        pyrqlite.register_adapter(Point, lambda _: "driver")
        sqlite3.register_converter("json", bytes.upper)
        pyrqlite.register_converter("json", bytes.decode)

        with_engine(create, server.url, work, **OPTIONS)


def test_adapter_for_another_protocol_is_ignored(server: RunningServer) -> None:
    adapters: dict[Any, Any] = sqlite3.adapters
    with mock.patch.dict(adapters, {(str, object): str.upper}):
        assert value_of(server.url, "TEXT", "kept") == "kept"


def test_only_nan_becomes_null(server: RunningServer) -> None:
    def work(engine: Engine) -> None:
        with engine.connect() as connection:
            row = connection.exec_driver_sql("SELECT ?, ?", (math.nan, 1.5)).one()
        assert tuple(row) == (None, 1.5)

    with_engine(create_async_engine, server.url, work)
