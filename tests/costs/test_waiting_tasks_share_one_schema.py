"""Tasks that start together share one schema load and its plan cache."""

import asyncio
from typing import Any
from unittest.mock import patch

from pyrqlite import aio
from pyrqlite._sql import schema_queries
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

TASKS = 50


def test_tasks_share_schema_load_at_startup(server: RunningServer) -> None:
    async def work(number: int) -> Any:
        async with aio.connect(server.url, autocommit=True) as connection:
            cursor = await connection.execute("INSERT INTO visit VALUES (?)", (number,))
            return cursor.rowcount

    async def main() -> list[Any]:
        return await asyncio.gather(*map(work, range(TASKS)))

    create = b'["CREATE TABLE visit (n INTEGER PRIMARY KEY)"]'
    send_once(server.url, "POST", "/db/execute", create, {"Content-Type": "application/json"})
    build = schema_queries.schema_from_rows
    with patch.object(schema_queries, "schema_from_rows", wraps=build) as built:
        assert asyncio.run(main()) == [1] * TASKS
    # The first write adds the driver's tables.
    assert 1 <= built.call_count <= 4
