"""Tasks that start together share one schema load and its plan cache."""

import asyncio
from contextlib import closing
from typing import Any
from unittest.mock import patch

import pyrqlite
from pyrqlite import aio
from pyrqlite._sql import schema_queries
from tests.support.clients import as_process
from tests.support.servers import RunningServer

TASKS = 50


def test_tasks_share_schema_load_at_startup(server: RunningServer) -> None:
    async def work(number: int) -> Any:
        async with aio.connect(server.url, autocommit=True) as connection:
            cursor = await connection.execute("INSERT INTO visit VALUES (?)", (number,))
            return cursor.rowcount

    async def main() -> list[Any]:
        return await asyncio.gather(*map(work, range(TASKS)))

    # The first write adds the driver's tables, and tasks could load the schema between any two.
    with closing(pyrqlite.connect(server.url, autocommit=True, **as_process(1))) as other:
        other.execute("CREATE TABLE visit (n INTEGER PRIMARY KEY)")
        other.execute("INSERT INTO visit VALUES (-1)")

    build = schema_queries.schema_from_rows
    with patch.object(schema_queries, "schema_from_rows", wraps=build) as built:
        assert asyncio.run(main()) == [1] * TASKS
    assert built.call_count == 1
