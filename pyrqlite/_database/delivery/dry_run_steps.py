"""The steps that keep a dry run from stopping the nodes (see `_plan/fatal_codes`).

The server runs every wire statement of a dry run, but a statement is safe only with the schema that
it was planned for, and with its pad. Another client's DDL can change the first. An error that ends
the transaction undoes the pad, and the dry run's own DDL.

Either event therefore creates a TEMP view, which the final rollback removes. Each later statement
begins with a DROP TABLE of that name, which does not compile for a view, and otherwise does nothing.
A failing statement would not do: of a text that returns rows, a server may run only the last one.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any

from pyrqlite._plan.binding.system_table_names import PREAMBLE
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint, fingerprint
from pyrqlite._plan.fatal_codes.indexes import NO_INDEXES, indexes_of
from pyrqlite._plan.fatal_codes.padded_totals import UNPADDED, PadUse
from pyrqlite._plan.fatal_codes.stale_hits import check_hits
from pyrqlite._protocol.foreign_keys import AS_WRITE, FAIL
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import StatementKind, parse

_VIEW = f"temp.{INTERNAL_PREFIX}stop"
_STOP = f"CREATE VIEW {_VIEW} AS SELECT 1"
_UNLESS_STOPPED = f"DROP TABLE IF EXISTS {_VIEW};"
# It succeeds only if an error has ended the transaction.
BEGIN_AND_STOP = f"BEGIN IMMEDIATE; {_STOP}"
_VERB = re.compile(r"(?:[\s;]+|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_HARMLESS = ("EXPLAIN", "PRAGMA", "RELEASE", "ROLLBACK", "SAVEPOINT")


class PaddedStatement(list[Any]):
    """A wire statement of a write, with its plan's `pad_use`."""

    def __init__(self, statement: WireStatement, use: PadUse) -> None:
        super().__init__([statement] if isinstance(statement, str) else statement)
        self.use = use


class PaddedRun:
    """Wire statements with the steps that add and remove their pads.

    Consecutive writes share a pad. If a step fails, so does the statement that it belongs to.
    """

    def __init__(self, requested: Sequence[WireStatement]) -> None:
        self.wire_statements: list[WireStatement] = []
        self._own: list[int] = []  # the place of each requested statement
        self._stops: list[int] = []  # the place after its last step

        uses = [
            statement.use if isinstance(statement, PaddedStatement) else None
            for statement in requested
        ]
        padding = UNPADDED
        for statement, use, following in zip(requested, uses, [*uses[1:], None], strict=False):
            padding = padding.next(use)
            self._add_step(padding.statements)
            self._own.append(len(self.wire_statements))
            self.wire_statements.append(statement if use is None else list(statement))

            if following is None or following.ended:
                self._add_step(padding.closing)
                padding = UNPADDED
            self._stops.append(len(self.wire_statements))

    def _add_step(self, statements: Sequence[str]) -> None:
        if statements:
            self.wire_statements.append("; ".join([AS_WRITE, *statements]))

    def results(self, results: Sequence[WireResult]) -> list[WireResult]:
        """Return a result for each requested statement that `results` reach."""
        own = []
        for start, place, stop in zip([0, *self._stops], self._own, self._stops, strict=False):
            if start < len(results):
                failed = [result for result in results[start:stop] if result.error is not None]
                own.append(failed[0] if failed else results[place])
        return own


def definitions_to_check(schema: Schema | None, names: Iterable[str]) -> Fingerprint | None:
    """Return the fingerprint for a dry run that uses these names, or None if it need not stop."""
    if schema is None or indexes_of(schema) is NO_INDEXES:
        return None
    return fingerprint(schema, frozenset(names))


def stop_if_changed(expected: Fingerprint) -> WireStatement:
    """Return a step that succeeds only if the definitions have changed."""
    return [f"{AS_WRITE}; {FAIL} WHERE NOT ({expected.differs}); {_STOP}", *expected.values]


def unless_stopped(statement: WireStatement) -> WireStatement:
    """Make a statement fail if the dry run has stopped. The first one decides how a server runs it."""
    text = text_of(statement)
    match = _VERB.match(text)
    assert match is not None
    verb = match[1].upper()

    if verb in _HARMLESS:
        return statement
    if text.startswith(PREAMBLE):
        return with_text(statement, f"{PREAMBLE}{_UNLESS_STOPPED}{text.removeprefix(PREAMBLE)}")

    is_query = verb in ("SELECT", "VALUES")
    if verb == "WITH":
        is_query = parse(text[match.start(1) :]).kind is StatementKind.READ
    return with_text(statement, f";{'SELECT 1;' if is_query else ''}{_UNLESS_STOPPED}{text}")


def with_checked_hits(statement: WireStatement, schema: Schema | None) -> WireStatement:
    """Return the form of a query for a dry run. On a read connection, it needs no such check."""
    if not indexes_of(schema).loose:
        return statement

    query = parse(text_of(statement))
    if query.kind is not StatementKind.READ:  # a write has the check in its plan
        return statement
    return with_text(statement, check_hits(query, schema).text)


def text_of(statement: WireStatement) -> str:
    """Return the SQL of a wire statement."""
    return statement if isinstance(statement, str) else statement[0]


def with_text(statement: WireStatement, text: str) -> WireStatement:
    """Return a wire statement with other SQL, and the same parameters."""
    if isinstance(statement, str):
        return text
    return type(statement)([text, *statement[1:]])  # preserves SpooledStatement
