"""The blocking cursor and its streams.

Results and fetching are in `_cursor_base.py`. This module adds the methods that wait for the server.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from pyrqlite._cursor_base import BaseCursor, StatementOptions
from pyrqlite._database.state.cursor_result import PendingRowid
from pyrqlite._engine.stream import BATCH_ROWS, Batches
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite._stream_base import BaseStream
from pyrqlite._transaction.statements.transaction_write import find_rowid
from pyrqlite.row import R

if TYPE_CHECKING:
    from typing import Self, Unpack

    from pyrqlite.connection import Connection

__all__ = ["Cursor", "Stream"]


class Cursor(BaseCursor[R]):
    """Runs statements and returns their rows: the cursor of PEP 249, with the additions of `sqlite3`."""

    _connection: Connection
    # Whether the replica may answer without `_execute`. False in subclasses that must see each statement there.
    _uses_replica_fast_path = True

    @property
    def connection(self) -> Connection:
        """The connection that made this cursor."""
        return self._connection

    def _find_rowid(self, rowid: PendingRowid) -> None:
        session = self._connection._session
        self._connection._run(find_rowid(session, session.transaction, rowid))

    def _wait_for_batch(self, batches: Batches) -> None:
        while batches.needs_page:
            self._connection._run(batches.fetch())

    def execute(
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
        if (
            connection._has_replica
            and self._uses_replica_fast_path
            and not (options or self._closed)
        ):
            cursor_result = connection._read_from_replica(operation, parameters, self._defaults)
            if cursor_result is not None:
                self._begin(operation, options)
                self._show(cursor_result)
                return self
        return connection._run(self._execute(operation, parameters, options))

    def stream(
        self,
        operation: str | Template,
        parameters: Parameters | None = None,
        *,
        size: int = BATCH_ROWS,
        **options: Unpack[StatementOptions],
    ) -> Stream[R]:
        """Return an iterator over the rows of a query, which keeps few of them in memory.

        The query runs when the first row is asked for. `size` is the most rows of a batch. If a key allows it, the
        rows are read in pages, and a later page can show what other clients have committed meanwhile. Other cursors
        of the connection can run statements while the stream is open.

        The other arguments are those of `execute`. The iterator raises the errors of `execute`, at any row.
        """
        return Stream(self, operation, parameters, size, options)

    def executemany(
        self,
        operation: str,
        seq_of_parameters: Iterable[Parameters],
        **options: Unpack[StatementOptions],
    ) -> Self:
        """Run one INSERT, UPDATE or DELETE for each set of parameters and return this cursor.

        They are one request: all are applied, or none. `rowcount` is the sum of all.

        Raises ProgrammingError for a query. The options and the other errors are those of `execute`.
        """
        return self._connection._run(self._executemany(operation, seq_of_parameters, options))

    def executescript(self, sql_script: str) -> Self:
        """Run the statements of a script and return this cursor. All are applied, or none.

        A VACUUM commits what comes before it. If the script uses a TEMP table, and has a PRAGMA, a VACUUM or a
        BEGIN, it runs as in `sqlite3`: statement by statement.

        Raises the error of the first statement that fails, and OutcomeUnknownError if the answer was lost.
        """
        with self._connection._lock:  # it may make the first TEMP table
            return self._connection._run(self._executescript(sql_script))


class Stream(BaseStream[R]):
    """The rows of `Cursor.stream`: an iterator, and an Arrow stream. A `with` block closes it."""

    _cursor: Cursor[R]

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> R:
        if not self._rows:
            self._cursor.connection._run(self._fetch())
            if not self._fill():
                raise StopIteration
        return self._rows.popleft()

    def arrow_batches(self) -> Iterator[Any]:
        """Yield the remaining rows as `pyarrow.RecordBatch` objects, all with the same schema.

        Raises DataError if a column has values of several types, and NotSupportedError without pyarrow.
        """
        yield from self._arrow_batches(self._cursor.connection._run(self._arrow_schema()))

    def _arrow_batches(self, schema: Any) -> Iterator[Any]:
        while (batch := self._cursor.connection._run(self._arrow_batch(schema))) is not None:
            yield batch

    def __arrow_c_stream__(self, requested_schema: object = None) -> Any:
        """Return `arrow_batches` as an Arrow stream. To ask for it takes no rows: DuckDB asks twice."""
        from pyrqlite._arrow import batch_reader

        schema = self._cursor.connection._run(self._arrow_schema())
        return batch_reader(schema, self._arrow_batches(schema)).__arrow_c_stream__(
            requested_schema
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
