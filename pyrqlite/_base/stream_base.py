"""The base class of streams, which turns the engine's batches into rows or Arrow batches.

The statement runs when the first row is requested. It never runs twice, because it may be a write.
Methods that contact the server are flows (generators of requests), which the subclasses run.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Mapping
from string.templatelib import Template
from typing import TYPE_CHECKING, Any, Generic

from pyrqlite._engine.stream import Batches
from pyrqlite._sql.parameters import Parameters
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError
from pyrqlite.row import R

if TYPE_CHECKING:
    from pyrqlite._base.cursor_base import BaseCursor


class BaseStream(Generic[R]):
    """The state and logic shared by `Stream` and `AsyncStream`."""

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
        self._batches: Batches | None = None  # None until the statement has run
        self._is_closed = False

        # The current batch as tuples, and its unread rows as built by the row factory.
        self._values: list[tuple[Any, ...]] = []
        self._rows: deque[R] = deque()

        if size < 1:
            raise ProgrammingError(f"a stream cannot read {size} rows at a time: pass 1 or more")

    def _fetch(self) -> Flow[None]:
        """Run the statement on first use."""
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

    def _peek(self) -> list[tuple[Any, ...]]:
        """Return the next batch of converted rows without consuming it. Call `_fetch` first.

        Return an empty list if there are no more rows.
        """
        if self._rows:
            return self._values[-len(self._rows) :]
        if self._batches is None:
            return []
        return self._cursor._convert_batch(self._batches.peek())

    def _advance(self) -> None:
        """Consume the rows that `_peek` returned."""
        if self._rows:
            self._rows.clear()
        elif self._batches is not None:
            self._batches.advance()

    def _fill(self) -> bool:
        """Buffer the next batch and return whether it has any rows. Call `_fetch` first."""
        self._values = self._peek()
        rows = self._cursor._make_rows(self._values)
        self._advance()
        self._rows.extend(rows)

        if not rows:
            self.close()
        return bool(rows)

    def _arrow_schema(self) -> Flow[Any]:
        """Infer the Arrow schema from the first batch, or from all rows if that is inconclusive."""
        from pyrqlite._base.arrow import ColumnTypes

        yield from self._fetch()
        types = ColumnTypes(self._cursor._declared_types())
        types.add(self._cursor._apply_text_factory(self._peek()))

        if self._batches is not None and not types.is_settled:
            for rows in self._batches.remaining():
                types.add(self._cursor._apply_text_factory(self._cursor._convert_batch(rows)))

        return types.schema()

    def _arrow_batch(self, schema: Any) -> Flow[Any]:
        """Return the next RecordBatch, or None at the end."""
        from pyrqlite._base.arrow import record_batch

        yield from self._fetch()
        rows = self._peek()
        if not rows:
            self.close()
            return None

        batch = record_batch(schema, self._cursor._apply_text_factory(rows))
        self._advance()
        return batch

    def close(self) -> None:
        """Discard the remaining rows without contacting the server. The cursor remains usable."""
        if self._batches is not None:
            self._batches.close()

        self._is_closed = True
        self._batches = None
        self._values = []
        self._rows.clear()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # At exit, Python may already have set the modules' globals to None.
        if not is_finalizing():
            self.close()  # after a `break`, the cursor must not keep the rows
