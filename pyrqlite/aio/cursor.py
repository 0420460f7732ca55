"""The asyncio cursor and its streams.

Results and fetching are in `_cursor_base.py`. This module adds the methods that await the server.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Generator, Iterable
from itertools import cycle
from typing import TYPE_CHECKING, Any, overload

from pyrqlite._cursor_base import BaseCursor, StatementOptions
from pyrqlite._engine.stream import BATCH_ROWS
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite._stream_base import BaseStream
from pyrqlite.row import R

if TYPE_CHECKING:
    from typing import Self, Unpack

    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncCursor", "AsyncStream"]

# A read from the replica waits for nothing. So one statement in 64 lets other tasks run, and can be cancelled.
_should_yield = cycle([False] * 63 + [True])


class AsyncCursor(BaseCursor[R]):
    """Runs statements and returns their rows. Its methods are coroutines where psycopg's are."""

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
        connection = self._connection
        if connection._has_replica and next(_should_yield):
            await asyncio.sleep(0)
        if connection._has_replica and not (options or self._closed):
            cursor_result = connection._read_from_replica(operation, parameters, self._defaults)
            if cursor_result is not None:
                self._begin(operation, options)
                self._show(cursor_result)
                return self
        return await connection._run(self._execute(operation, parameters, options))

    def stream(
        self,
        operation: str | Template,
        parameters: Parameters | None = None,
        *,
        size: int = BATCH_ROWS,
        **options: Unpack[StatementOptions],
    ) -> AsyncStream[R]:
        """Return an iterator over the rows of a query, which keeps few of them in memory.

        The query runs when the first row is asked for. `size` is the most rows of a batch. If a key allows it, the
        rows are read in pages, and a later page can show what other clients have committed meanwhile. Other cursors
        of the connection can run statements while the stream is open.

        The other arguments are those of `execute`. The iterator raises the errors of `execute`, at any row.
        """
        return AsyncStream(self, operation, parameters, size, options)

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
        return await self._connection._run(self._executemany(operation, seq_of_parameters, options))

    async def executescript(self, sql_script: str) -> Self:
        """Run the statements of a script and return this cursor. All are applied, or none.

        A VACUUM commits what comes before it. If the script uses a TEMP table, and has a PRAGMA, a VACUUM or a
        BEGIN, it runs as in `sqlite3`: statement by statement.

        Raises the error of the first statement that fails, and OutcomeUnknownError if the answer was lost.
        """
        return await self._connection._run(self._executescript(sql_script))

    # Without a row factory the result is Any, as in the blocking cursor.
    @overload  # type: ignore[override]
    async def fetchone(self: AsyncCursor[tuple[Any, ...]]) -> Any: ...

    @overload
    async def fetchone(self) -> R | None: ...

    async def fetchone(self) -> Any:
        """Return the next row, or None after the last.

        Raises:
            ProgrammingError: The cursor is closed, or the last statement has no result.
        """
        return BaseCursor.fetchone(self)

    async def fetchmany(self, size: int | None = None) -> list[R]:  # type: ignore[override]
        """Return up to `size` rows (default: `arraysize`).

        Raises:
            ProgrammingError: The cursor is closed, the last statement has no result, or `size` is negative.
        """
        return BaseCursor.fetchmany(self, size)

    async def fetchall(self) -> list[R]:  # type: ignore[override]
        """Return all remaining rows.

        Raises:
            ProgrammingError: The cursor is closed, or the last statement has no result.
        """
        return BaseCursor.fetchall(self)

    async def scroll(self, value: int, mode: str = "relative") -> None:  # type: ignore[override]
        """Move to another row: `value` is an offset, or an index if `mode` is `"absolute"`.

        Raises:
            IndexError: The result has no such row.
        """
        BaseCursor.scroll(self, value, mode)

    async def close(self) -> None:  # type: ignore[override]
        """Discard the rows and close the cursor. `rowcount` and `lastrowid` remain readable."""
        BaseCursor.close(self)

    def __next__(self) -> R:
        if not self._has_next():
            raise StopIteration
        return BaseCursor.fetchone(self)  # type: ignore[return-value]  # it is not the end

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R:
        if not self._has_next():
            raise StopAsyncIteration
        return BaseCursor.fetchone(self)  # type: ignore[return-value]  # it is not the end

    def _has_next(self) -> bool:
        if self._batches is not None:
            self._buffer(self._batches, 1)
        return self._position < (self._length or len(self._result()))

    def __exit__(self, *_: object) -> None:
        BaseCursor.close(self)

    def __await__(self) -> Generator[Any, Any, Self]:
        """Return this cursor, so that aiosqlite's `await connection.cursor()` works."""
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Executing(Coroutine[Any, Any, AsyncCursor[R]]):
    """A pending statement: `await` returns its cursor, and `async with` also closes the cursor.

    It implements the coroutine protocol, so `asyncio.create_task` accepts it.
    """

    __slots__ = ("_coroutine", "_cursor")

    def __init__(self, coroutine: Coroutine[Any, Any, AsyncCursor[R]]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, Any, AsyncCursor[R]]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Close the coroutine."""
        self._coroutine.close()

    async def __aenter__(self) -> AsyncCursor[R]:
        self._cursor = await self._coroutine
        return self._cursor

    async def __aexit__(self, *_: object) -> None:
        await self._cursor.close()

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name.startswith(("cr_", "__")):  # asyncio and AnyIO inspect a task's coroutine
                return getattr(self._coroutine, name)
            raise AttributeError(
                f"the statement has not run yet, and has no {name!r}: write "
                "`cursor = await connection.execute(...)`, or `async with connection.execute(...) as cursor`"
            )


class AsyncStream(BaseStream[R]):
    """The rows of `AsyncCursor.stream`, for `async for`. An `async with` block closes it."""

    _cursor: AsyncCursor[R]

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R:
        if not self._rows:
            await asyncio.sleep(0)  # a batch from a file waits for nothing
            await self._cursor.connection._run(self._fetch())
            if not self._fill():
                raise StopAsyncIteration
        return self._rows.popleft()

    async def arrow_batches(self) -> AsyncIterator[Any]:
        """Yield the remaining rows as `pyarrow.RecordBatch` objects, all with the same schema.

        Raises DataError if a column has values of several types, and NotSupportedError without pyarrow.
        """
        run = self._cursor.connection._run
        schema = await run(self._arrow_schema())
        while (batch := await run(self._arrow_batch(schema))) is not None:
            yield batch
            await asyncio.sleep(0)

    async def aclose(self) -> None:
        """Drop the remaining rows. This is `close` under the name that `contextlib.aclosing` calls."""
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
