"""Apply the rules of `_plan/fatal_codes` to the steps of an SQL file.

A file commits its statements one by one, but a pad must never be committed. So the writes that share
a pad also share a chunk, which is atomic. If it fails, the load repeats its steps singly.
"""

from collections import defaultdict
from collections.abc import Sequence

from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._plan.effects.foreign_key_uses import may_use_foreign_keys
from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._plan.fatal_codes.padded_totals import UNPADDED, PadUse, keeping_changes, pad_use
from pyrqlite._plan.fatal_codes.safe_writes import without_fatal_codes
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite.admin._sql_files.script_digest import Step


class IndexGuards:
    """The pads and rewrites that a file's statements need."""

    def __init__(self, definitions: ScriptDefinitions) -> None:
        self._definitions = definitions
        self._uses = defaultdict[int, PadUse](PadUse)  # like the next two, by a statement's `id`
        self._rewritten: dict[int, Schema] = {}
        self._commit_alone: set[int] = set()  # a deferred violation fails only at its own commit
        self._has_pads = False
        self._reads_changes = False
        keys = (key for table in definitions.stored.tables.values() for key in table.foreign_keys)
        self._has_deferred_key = any(key.is_deferred for key in keys)

    def add(self, statement: Statement, schema: Schema, *, is_current: bool) -> None:
        """Record a query or write. `schema` may lack the file's DDL, unless it `is_current`."""
        is_outdated = not is_current and indexes_of(schema)
        added = self._definitions.changed_code(statement) if is_outdated else []
        use = self._uses[id(statement)] = pad_use(statement, schema, added)
        self._has_pads |= bool(use.needed)
        self._reads_changes |= statement.calls_state
        if without_fatal_codes(statement, schema) is not statement:
            self._rewritten[id(statement)] = schema

        may_defer = self._has_deferred_key or self._definitions.defers_keys
        if use.shares and may_defer and may_use_foreign_keys([statement], schema):
            self._commit_alone.add(id(statement))

    def kind(self, step: Step, *, is_in_transaction: bool = False) -> str | None:
        """Return "padded" or "plain" if a step may share a chunk with others of that kind."""
        use = self._uses[id(step.statement)]
        if not self._has_pads:
            return "plain" if step.rows_at else None

        is_alone = self._reads_changes or id(step.statement) in self._commit_alone
        if use.shares and step.statement.is_dml and (is_in_transaction or not is_alone):
            return "padded"
        return "plain" if step.rows_at and not (use.needed or step.statement.commands) else None

    def text(self, step: Step) -> bytes:
        """Return a step's SQL. Its statement has other literals, so its own text is rewritten."""
        schema = self._rewritten.get(id(step.statement))
        if schema is None:
            return step.command.text
        return without_fatal_codes(parse_once(step.command.text.decode()), schema).text.encode()

    def pads(self, steps: Sequence[Step]) -> tuple[str, str]:
        """Return the SQL before and after the steps of one chunk, which may be empty."""
        needed = (self._uses[id(step.statement)].needed for step in steps if self._has_pads)
        padding = UNPADDED.next(PadUse(frozenset().union(*needed)))
        opening = padding.statements
        closing: Sequence[str] = padding.closing
        if self._reads_changes:
            opening = keeping_changes(opening, is_last=False)
            closing = keeping_changes(closing)
        return ";".join(opening), ";".join(closing)
