"""A `connect` hook that recognizes SQLite by the connection's class runs under `sqlite+rqlite://`."""

import asyncio
import sqlite3
from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.sqlite.aiosqlite import AsyncAdapt_aiosqlite_connection
from sqlalchemy.ext.asyncio import create_async_engine

from tests.support.servers import RunningServer

CLASSES = (sqlite3.Connection, AsyncAdapt_aiosqlite_connection)
TESTS: dict[str, Callable[[Any], bool]] = {
    "isinstance": lambda connection: isinstance(connection, CLASSES),
    "module": lambda connection: type(connection).__module__ in [cls.__module__ for cls in CLASSES],
    "full name": lambda connection: str(type(connection)) in map(str, CLASSES),
}
pytestmark = [
    pytest.mark.parametrize("test", TESTS),
    pytest.mark.parametrize("is_async", [False, True]),
]


def foreign_keys_after_hook(url: str, test: str, *, is_async: bool) -> Any:
    url = url.replace("http://", "sqlite+rqlite://")
    pragma = sa.text("PRAGMA foreign_keys")

    def hook(connection: Any, _: object) -> None:
        if TESTS[test](connection):
            connection.cursor().execute("PRAGMA foreign_keys = ON")

    async def read_async() -> Any:
        engine = create_async_engine(url, poolclass=sa.NullPool)
        sa.event.listen(engine.sync_engine, "connect", hook)
        async with engine.connect() as connection:
            return await connection.scalar(pragma)

    if is_async:
        return asyncio.run(read_async())

    engine = sa.create_engine(url, poolclass=sa.NullPool)
    sa.event.listen(engine, "connect", hook)
    with engine.connect() as connection:
        return connection.scalar(pragma)


def test_hook_enables_foreign_keys(fk_server: str, test: str, is_async: bool) -> None:
    assert foreign_keys_after_hook(f"{fk_server}/app", test, is_async=is_async) == 1


def test_server_without_fk(server: RunningServer, test: str, is_async: bool) -> None:
    assert foreign_keys_after_hook(f"{server.url}/app", test, is_async=is_async) == 1
