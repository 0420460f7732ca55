"""Apply the rules of `_plan/fatal_codes` to the steps of an SQL file.

A file commits its statements one by one, but a pad must never be committed. So the writes that share
a pad also share a chunk, which is atomic. If it fails, the load repeats its steps singly.
"""

from collections.abc import Sequence

from pyrqlite._plan.fatal_codes.padded_totals import UNPADDED, Padding, PadUse, keeping_changes
from pyrqlite._plan.fatal_codes.safe_writes import without_fatal_codes
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite.admin._sql_files.script_digest import Step


class IndexGuards:
    """The pads and rewrites that a file's statements need, by the `id` of each statement."""

    def __init__(self) -> None:
        self._uses: dict[int, PadUse] = {}
        self._rewritten: dict[int, Schema] = {}
        self._commit_alone: set[int] = set()
        self._has_pads = False
        self._reads_changes = False

    def add(
        self, statement: Statement, schema: Schema, use: PadUse | None, *, may_defer: bool
    ) -> None:
        """Record a query or write. If it `may_defer` a violation, only its commit would fail."""
        self._reads_changes |= statement.calls_state
        if use is not None:
            self._uses[id(statement)] = use
            self._has_pads |= bool(use.needed)
        if may_defer:
            self._commit_alone.add(id(statement))
        if without_fatal_codes(statement, schema) is not statement:
            self._rewritten[id(statement)] = schema

    def may_share(self, step: Step, *, is_in_transaction: bool) -> bool:
        """Return whether a step may share a chunk, and its pads, with the steps around it."""
        use = self._uses.get(id(step.statement))
        if not self._has_pads or use is None or use.ended or not step.statement.is_dml:
            return False
        return is_in_transaction or not (
            self._reads_changes or id(step.statement) in self._commit_alone
        )

    def is_plain(self, step: Step) -> bool:
        """Return whether a step is a plain INSERT that neither needs nor ends a pad."""
        use = self._uses.get(id(step.statement))
        return bool(step.rows_at) and not (self._has_pads and use and (use.needed or use.ended))

    def text(self, step: Step) -> bytes:
        """Return a step's SQL. Its statement has other literals, so its own text is rewritten."""
        schema = self._rewritten.get(id(step.statement))
        if schema is None:
            return step.command.text
        return without_fatal_codes(parse_once(step.command.text.decode()), schema).text.encode()

    def padding(self, steps: Sequence[Step]) -> Padding:
        """Return the pads for the steps of one chunk."""
        if not self._has_pads:
            return UNPADDED
        uses = filter(None, (self._uses.get(id(step.statement)) for step in steps))
        return UNPADDED.next(PadUse(frozenset().union(*(use.needed for use in uses)), frozenset()))

    def join(self, statements: Sequence[str], *, is_last: bool = True) -> bytes:
        """Return the SQL for a pad's statements, which leaves `changes()` alone if it is read."""
        if self._reads_changes:
            statements = keeping_changes(statements, is_last=is_last)
        return ";".join(statements).encode()
