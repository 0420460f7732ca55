"""`sqlite+rqlite://` binds a sequence to `:2, :1` as `sqlite3` does."""

import asyncio
import sys

import pytest
from sqlalchemy import Connection, create_engine
from sqlalchemy.exc import ProgrammingError
from sqlalchemy.ext.asyncio import create_async_engine

from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(sys.version_info >= (3, 14), reason="sqlite3 rejects the sequence")


def restock(connection: Connection) -> list[tuple[object, ...]]:
    run = connection.exec_driver_sql
    run("CREATE TABLE item (id INTEGER PRIMARY KEY, stock)")
    run("INSERT INTO item (stock, id) VALUES (:2, :1)", [(7, 1), (8, 2)])
    run("UPDATE item SET stock = :2 WHERE id = :1", (2, 1))
    run("UPDATE item SET stock = stock + ?2 WHERE id = ?1", (2, 10))
    run("UPDATE item SET stock = stock + $2 WHERE id = $1", (2, 1))
    run("UPDATE item SET stock = stock + :2 * :2", (3,))
    with pytest.raises(ProgrammingError, match="Incorrect number of bindings"):
        run("UPDATE item SET stock = :2 * :2", (3, 4))
    return list(map(tuple, run("SELECT * FROM item")))


async def restock_in_asyncio(url: str) -> list[tuple[object, ...]]:
    engine = create_async_engine(url)
    async with engine.begin() as connection:
        rows = await connection.run_sync(restock)
    await engine.dispose()
    return rows


def restock_at(url: str) -> list[tuple[object, ...]]:
    engine = create_engine(url)
    with engine.begin() as connection:
        rows = restock(connection)
    engine.dispose()
    return rows


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore:binding . .* is a named parameter:DeprecationWarning")
@pytest.mark.parametrize("is_async", [False, True])
def test_order_of_appearance(server: RunningServer, is_async: bool) -> None:
    url = server.url.replace("http://", "sqlite+rqlite://")

    rows = asyncio.run(restock_in_asyncio(url)) if is_async else restock_at(url)

    assert rows == restock_at("sqlite://")
