"""A statement's internal transaction never includes writes from other threads or tasks.

The threads and tasks share one autocommit connection.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.aio
import pyrqlite.sqlite3
from tests.support.servers import RunningServer

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, code INT UNIQUE);
CREATE TABLE visit (n INTEGER PRIMARY KEY);
INSERT INTO item VALUES (1, 1), (2, 2), (3, 3);
"""
# Each of these runs in an internal transaction that fails.
RANDOM = "UPDATE item SET code = 7 + random() % 1"
RETURNING = "UPDATE item SET code = 7 RETURNING id"
FUNCTION = "UPDATE item SET code = seven(id)"
FROM_TEMP = "UPDATE item SET code = (SELECT n FROM seven)"
SCRIPT = "CREATE TEMP TABLE other (n); UPDATE item SET code = 7"
VISIT = "INSERT INTO visit VALUES (?)"
VISITS = 40


def visits_beside(connection: Any, fail: Callable[[], object]) -> list[int]:
    """Insert visits in one thread while another calls `fail` repeatedly. Return the stored visits."""
    with ThreadPoolExecutor(1) as pool:
        visiting = pool.submit(lambda: [connection.execute(VISIT, (n,)) for n in range(VISITS)])
        while not visiting.done():
            with pytest.raises(pyrqlite.IntegrityError, match=r"item\.code"):
                fail()
        visiting.result()
    return [n for [n] in connection.execute("SELECT n FROM visit ORDER BY n")]


@pytest.mark.parametrize("sql", [RANDOM, RETURNING, FROM_TEMP, SCRIPT])
def test_threads(server: RunningServer, sql: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True, exactly_once=True)) as connection:
        connection.executescript(SCHEMA)
        if sql == FROM_TEMP:
            connection.execute("CREATE TEMP TABLE seven AS SELECT 7 AS n")
        run = connection.executescript if sql == SCRIPT else connection.execute
        assert visits_beside(connection, lambda: run(sql)) == list(range(VISITS))


def test_threads_with_sqlite3_interface(server: RunningServer) -> None:
    with closing(pyrqlite.sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.executescript(SCHEMA)
        connection.create_function("seven", 1, lambda _: 7)
        assert visits_beside(connection, lambda: connection.execute(FUNCTION)) == list(
            range(VISITS)
        )


@pytest.mark.parametrize("sql", [RANDOM, RETURNING])
def test_tasks(server: RunningServer, sql: str) -> None:
    async def main() -> None:
        connection = await pyrqlite.aio.connect(server.url, autocommit=True, exactly_once=True)

        async def visit() -> None:
            for n in range(VISITS):
                await connection.execute(VISIT, (n,))

        try:
            await connection.executescript(SCHEMA)
            visiting = asyncio.create_task(visit())
            while not visiting.done():
                with pytest.raises(pyrqlite.IntegrityError, match=r"item\.code"):
                    await connection.execute(sql)
            await visiting
            found = await connection.execute("SELECT count(*) FROM visit")
            assert await found.fetchall() == [(VISITS,)]
        finally:
            await connection.close()

    asyncio.run(main())


def test_tasks_cannot_share_temp_tables_at_the_same_time(server: RunningServer) -> None:
    async def main() -> None:
        connection = await pyrqlite.aio.connect(server.url, autocommit=True)
        try:
            await connection.executescript(SCHEMA + "CREATE TEMP TABLE seven AS SELECT 7 AS n")
            first = asyncio.create_task(connection.execute(VISIT, (1,)))
            await asyncio.sleep(0)  # let the task start
            with pytest.raises(pyrqlite.ProgrammingError, match="TEMP"):
                await connection.execute(VISIT, (2,))
            await first
        finally:
            await connection.close()

    asyncio.run(main())
