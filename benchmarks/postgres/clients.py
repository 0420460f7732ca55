"""Blocking and asyncio clients for rqlite and PostgreSQL."""

from collections.abc import Sequence
from functools import cache
from random import Random, random, uniform
from time import sleep
from typing import Any

import psycopg

import pyrqlite
from benchmarks.clients import Cursors
from benchmarks.data import Row, Value
from benchmarks.postgres.workloads import Single, Workload
from pyrqlite import aio

_CONFLICTS = (
    pyrqlite.SerializationError,
    psycopg.errors.SerializationFailure,
    psycopg.errors.DeadlockDetected,
)


class Transactions(Cursors):
    """A blocking client that runs transactions or single statements."""

    def commit(self, workload: Workload, number: int) -> int:
        """Retry a transaction until it commits, and return the number of conflicts."""
        seed = random()
        conflicts = 0
        while True:
            try:
                workload(self, Random(seed), number)
                self._connection.commit()
                return conflicts
            except _CONFLICTS:
                self._connection.rollback()
            sleep(uniform(0, min(0.05, 0.002 * 2**conflicts)))
            conflicts += 1

    def run(self, single: Single, dice: Random, number: int) -> None:
        """Run one statement, and fetch its row if it is a query."""
        sql, values = single(dice, number)
        if sql.startswith("SELECT"):
            [_] = self.query(sql, values)
        else:
            self.execute(sql, values)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


class Psycopg(Transactions):
    """A psycopg client that translates the workloads' SQLite syntax for PostgreSQL."""

    def query(self, sql: str, parameters: Sequence[Value] = ()) -> list[Any]:
        return super().query(_translate(sql), parameters)

    def execute(self, sql: str, parameters: Sequence[Value] = ()) -> object:
        return super().execute(_translate(sql), parameters)

    def executemany(self, sql: str, rows: Sequence[Row]) -> None:
        target = sql.removeprefix("INSERT INTO ").partition(" VALUES")[0]
        with self._connection.cursor().copy(f"COPY {target} FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)


@cache
def _translate(sql: str) -> str:
    return sql.replace("?", "%s").replace("REAL", "DOUBLE PRECISION").replace("rowid", "ctid")


def connect(url: str, *, autocommit: bool) -> Transactions:
    """Connect to rqlite or PostgreSQL, depending on the URL. Transactions are SERIALIZABLE."""
    if url.startswith("postgresql:"):
        # Once it has statistics, PostgreSQL scans small tables, and a scan conflicts with any write.
        options = "" if autocommit else "-c enable_seqscan=off"
        connection = psycopg.connect(url, autocommit=autocommit, options=options)
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        return Psycopg(connection)
    return Transactions(
        pyrqlite.connect(url, isolation_level="AUTOCOMMIT" if autocommit else "SERIALIZABLE")
    )


class AsyncClient:
    """An asyncio connection in autocommit mode, used by a single task."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._is_psycopg = isinstance(connection, psycopg.AsyncConnection)

    @classmethod
    async def connect(cls, url: str) -> AsyncClient:
        """Connect to rqlite or PostgreSQL, depending on the URL."""
        if url.startswith("postgresql:"):
            return cls(await psycopg.AsyncConnection.connect(url, autocommit=True))
        return cls(await aio.connect(url, autocommit=True))

    async def run(self, single: Single, dice: Random, number: int) -> None:
        """Run one statement, and fetch its row if it is a query."""
        sql, values = single(dice, number)
        cursor = await self._connection.execute(
            _translate(sql) if self._is_psycopg else sql, values
        )
        if sql.startswith("SELECT"):
            [_] = await cursor.fetchall()

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()
