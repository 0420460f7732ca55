"""What `Stream` and `AsyncStream` share: turning the batches of `_engine/stream.py` into rows or Arrow batches.

The statement runs when the first row is asked for, and only once, since it may be a write. The methods that may
need the server are flows: generators of requests, which the two subclasses run.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Generic

from pyrqlite._engine.stream import Batches
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.template import Template
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError
from pyrqlite.row import R

if TYPE_CHECKING:
    from pyrqlite._cursor_base import BaseCursor


class BaseStream(Generic[R]):
    """The state of a stream."""

    def __init__(
        self,
        cursor: BaseCursor[R],
        operation: str | Template,
        parameters: Parameters | None,
        size: int,
        options: Mapping[str, Any],
    ) -> None:
        self._cursor = cursor
        self._arguments = (operation, parameters, {**options, "batch_rows": size})
        self._batches: Batches | None = None  # until the statement has run
        self._is_closed = False
        # The rest of the current batch, before and after the row factory.
        self._values: list[tuple[Any, ...]] = []
        self._rows: deque[R] = deque()
        if size < 1:
            raise ProgrammingError(f"a stream cannot read {size} rows at a time: pass 1 or more")

    def _fetch(self) -> Flow[None]:
        """Run the statement, or read a page if the next batch needs one."""
        if self._is_closed:
            return
        if self._batches is None:
            try:
                yield from self._cursor._execute(*self._arguments)
                self._cursor._result()
            except BaseException:
                self.close()  # it may be a write, which must not run twice
                raise
            self._batches = self._cursor._batches
        while self._batches is not None and self._batches.needs_page:
            yield from self._batches.fetch()

    def _peek(self) -> list[tuple[Any, ...]]:
        """After `_fetch`, return the next values, converted; none at the end."""
        if self._rows:
            return self._values[-len(self._rows) :]
        return [] if self._batches is None else self._cursor._convert_batch(self._batches.peek())

    def _advance(self) -> None:
        """Drop what `_peek` has returned."""
        if self._rows:
            self._rows.clear()
        elif self._batches is not None:
            self._batches.advance()

    def _fill(self) -> bool:
        """After `_fetch`, make the next rows, and return whether there are any."""
        self._values = self._peek()
        rows = self._cursor._make_rows(self._values)
        self._advance()
        self._rows.extend(rows)
        if not rows:
            self.close()
        return bool(rows)

    def _arrow_schema(self) -> Flow[Any]:
        """Return the schema of the batches. If the first one does not tell it, look at all rows."""
        from pyrqlite._arrow import ColumnTypes

        yield from self._fetch()
        types = ColumnTypes(self._cursor._declared_types())
        types.add(self._cursor._with_strings(self._peek()))
        if self._batches is not None and not types.is_settled:
            yield from self._batches.store()
            for rows in self._batches.stored():
                types.add(self._cursor._with_strings(self._cursor._convert_batch(rows)))
        return types.schema()

    def _arrow_batch(self, schema: Any) -> Flow[Any]:
        """Return the next rows as a RecordBatch; None at the end."""
        from pyrqlite._arrow import record_batch

        yield from self._fetch()
        if not (rows := self._peek()):
            self.close()
            return None
        batch = record_batch(schema, self._cursor._with_strings(rows))
        self._advance()
        return batch

    def close(self) -> None:
        """Drop the remaining rows. Nothing is sent, and the cursor can run another statement."""
        if self._batches is not None:
            self._batches.close()
        self._is_closed, self._batches, self._values = True, None, []
        self._rows.clear()

    def __del__(self) -> None:
        self.close()  # after a `break`, the cursor must not keep the rows
