"""The cursor of asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import cycle
from typing import TYPE_CHECKING

from pyrqlite._cursor_base import BaseCursor, StatementOptions
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite.row import R

if TYPE_CHECKING:
    from typing import Self, Unpack

    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncCursor"]

# A read from a local file waits for nothing. So one statement in 64 lets other tasks run, and can be cancelled.
_lets_others_run = cycle([False] * 63 + [True])


class AsyncCursor(BaseCursor[R]):
    """Runs statements, which is awaited, and hands out their rows, which is not: they are there already."""

    _connection: AsyncConnection

    @property
    def connection(self) -> AsyncConnection:
        """The connection that made this cursor."""
        return self._connection

    async def execute(
        self,
        operation: str | Template,
        parameters: Parameters | None = None,
        **options: Unpack[StatementOptions],
    ) -> Self:
        """Run one statement and return this cursor.

        `operation` may be a template string of Python 3.14: `t"SELECT * FROM star WHERE name = {name}"`.
        `parameters`: a sequence for `?`, `?1` and `:1`, a mapping for `:name`, `@name` and `$name`.
        `queue=True` hands a write to the node's queue: there is no result, and no promise that it is durable;
        with `wait=True` the call returns once the write was applied. `options` replace those of the connection
        for this call; `timeout` and `freshness` are in seconds.

        Raises ProgrammingError, before anything is sent, for more than one statement and for parameters that do
        not fit; IntegrityError, OperationalError and the other errors of PEP 249 if the statement fails.
        Raises OutcomeUnknownError if the answer to a write was lost, and SerializationError if the transaction
        has to run again.
        """
        if self._connection.options.local is not None and next(_lets_others_run):
            await asyncio.sleep(0)
        return await self._connection.run(self._execute(operation, parameters, options))

    async def executemany(
        self,
        operation: str,
        seq_of_parameters: Iterable[Parameters],
        **options: Unpack[StatementOptions],
    ) -> Self:
        """Run one INSERT, UPDATE or DELETE for each set of parameters and return this cursor.

        They are one request: all are applied, or none. `rowcount` is the sum of all.

        Raises ProgrammingError for a query. The options and the other errors are those of `execute`.
        """
        return await self._connection.run(self._executemany(operation, seq_of_parameters, options))

    async def executescript(self, sql_script: str) -> Self:
        """Run the statements of a script and return this cursor. All are applied, or none.

        A VACUUM commits what comes before it.

        Raises the error of the first statement that fails, and OutcomeUnknownError if the answer was lost.
        """
        return await self._connection.run(self._executescript(sql_script))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R:
        if self._position >= len(self._result()):
            raise StopAsyncIteration
        return self.fetchone()  # type: ignore[return-value]  # it is not the end

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
