"""Emulate `Connection.total_changes`, including before-and-after comparisons of its value."""

import operator
from collections.abc import Callable
from typing import Any, NoReturn

from pyrqlite._database.schema_loader import current_schema
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.implicit_transaction import in_own_transaction
from pyrqlite._engine.partial_batch import collecting
from pyrqlite._plan.determinism.freezing.freeze import unknown_state
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._sql.statement import Statement, StatementKind, parse, split
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, SerializationError


def _binary_operator(operation: Callable[[int, int], Any]) -> Callable[..., Any]:
    def apply(self: PartialCount, other: object) -> Any:
        if not isinstance(other, PartialCount) or other._gap is not self._gap:
            self._refuse()
        return operation(self._count, other._count)

    return apply


class PartialCount:
    """The number of changes since a *gap*, a write whose row count is unknown.

    Two counts that follow the same gap can be subtracted and compared. Any other use raises
    NotSupportedError.
    """

    def __init__(self, gap: object, count: int) -> None:
        self._gap = gap
        self._count = count

    def _refuse(self, *_: object) -> NoReturn:
        raise unknown_state("total_changes")

    __sub__ = _binary_operator(operator.sub)
    __eq__ = _binary_operator(operator.eq)
    __ne__ = _binary_operator(operator.ne)
    __lt__ = _binary_operator(operator.lt)
    __le__ = _binary_operator(operator.le)
    __gt__ = _binary_operator(operator.gt)
    __ge__ = _binary_operator(operator.ge)

    __index__ = _refuse
    __bool__ = _refuse
    __str__ = _refuse
    __format__ = _refuse
    __add__ = _refuse
    __radd__ = _refuse
    __rsub__ = _refuse


class TotalChanges:
    """Tracks `total_changes` for one connection."""

    def __init__(self) -> None:
        self._is_read = False
        self._gap: object | None = None  # identifies the latest gap; see `PartialCount`

    def read(self, session: EngineSession) -> int | PartialCount:
        """Return the total, or a PartialCount if an earlier write's row count is unknown."""
        self._is_read = True
        if batch := collecting.get():  # a generator must see the rows that it has yielded
            batch.before_call(session, "SELECT total_changes()")

        if session.state.total_changes is None:
            self._gap = object()
            session.state.has_partial_total = True
            session.state.total_changes = 0

        count = session.state.total_changes
        if self._gap is None:
            return count
        return PartialCount(self._gap, count)

    def hide_from(self, session: EngineSession, sql: str) -> None:
        """Mark the session's total as unknown if `sql` calls `total_changes()` after a gap.

        A gap is a write whose row count is unknown. See `PartialCount`.
        """
        if self._gap is None:
            return

        for text in split(sql):
            if "total_changes" in operations_in(parse(text).tree):
                session.state.total_changes = None
                return

    def counted(
        self, session: EngineSession, statement: Statement, run: Callable[[], Flow[object]]
    ) -> Flow[None]:
        """Run a statement, wrapping it in a transaction if an exact count requires that.

        Rows changed by triggers and foreign key actions are only counted inside a transaction.
        """
        needs_transaction = yield from self._needs_transaction(session, statement)
        if not needs_transaction:
            yield from run()
            return

        try:
            yield from in_own_transaction(session, lambda _: run())
        except Error as error:
            if not isinstance(error, SerializationError):
                # The counters already include the statement's rows, but the commit may have failed.
                # Mark both counters as unknown.
                session.state.changes = None
                session.state.total_changes = None
            raise

    def _needs_transaction(self, session: EngineSession, statement: Statement) -> Flow[bool]:
        is_alone = session.mode.autocommit and session.transaction is None
        if not (self._is_read and is_alone and statement.kind is StatementKind.WRITE):
            return False

        schema = yield from current_schema(session)
        write = WritePlan.of(statement, schema)
        # OR FAIL keeps the rows written before an error, but the wrapping transaction would roll
        # them back.
        return write.counts.has_side_effects and write.resolution != "FAIL"
