"""The steps that keep a dry run from stopping the nodes (see `_plan/fatal_codes`).

The server runs every wire statement of a dry run, but a statement is safe only with the schema that
it was planned for, and with its pad. Another client's DDL can change the first. An error that ends
the transaction undoes the pad, and the dry run's own DDL.

Either event therefore creates a TEMP view, which the final rollback removes. Each later statement
begins with a DROP TABLE of that name, which does not compile for a view, and otherwise does nothing.
A failing statement would not do: of a text that returns rows, a server may run only the last one.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from pyrqlite._plan.binding.system_table_names import PREAMBLE
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint
from pyrqlite._plan.fatal_codes.padded_totals import NO_PAD, UNPADDED, PadUse
from pyrqlite._plan.fatal_codes.stale_hits import check_hits
from pyrqlite._protocol.foreign_keys import AS_WRITE, FAIL
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import StatementKind, parse

STOP_VIEW = f"{INTERNAL_PREFIX}stop"
_STOP = f"CREATE TEMP VIEW {STOP_VIEW} AS SELECT 1"
_UNLESS_STOPPED = f"DROP TABLE IF EXISTS temp.{STOP_VIEW};"
_VERB = re.compile(r"(?:[\s;]+|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)


class PaddedStatement(list[Any]):
    """A wire statement of a write, with its plan's `pad_use`."""

    def __init__(self, statement: WireStatement, use: PadUse) -> None:
        super().__init__([statement] if isinstance(statement, str) else statement)
        self.use = use


class PaddedRun:
    """Wire statements with the steps that add and remove their pads."""

    def __init__(self, requested: Sequence[WireStatement]) -> None:
        self.wire_statements: list[WireStatement] = []
        self._places: list[tuple[int, slice]] = []  # of each statement, alone and with its steps

        uses = [sent.use if isinstance(sent, PaddedStatement) else NO_PAD for sent in requested]
        padding = UNPADDED
        for statement, use, following in zip(requested, uses, [*uses[1:], NO_PAD], strict=False):
            padding = padding.next(use)
            start = len(self.wire_statements)
            own = self._add_step(padding.statements)
            self.wire_statements.append(statement if use is NO_PAD else list(statement))
            if not following.shares:
                self._add_step(padding.closing)
                padding = UNPADDED
            self._places.append((own, slice(start, len(self.wire_statements))))

    def _add_step(self, statements: Sequence[str]) -> int:
        if statements:
            self.wire_statements.append("; ".join([AS_WRITE, *statements]))
        return len(self.wire_statements)

    def results(self, results: Sequence[WireResult]) -> Iterator[WireResult]:
        """Yield a result for each statement that has run. It fails if one of its steps has."""
        for own, steps in self._places:
            if failed := [result for result in results[steps] if result.error is not None]:
                yield failed[0]
            elif own < len(results):
                yield results[own]


def in_stopping_transaction(
    wire_statements: Sequence[WireStatement], expected: Fingerprint
) -> Iterator[WireStatement]:
    """Like `in_transaction`, but the statements fail after a change of schema or a rollback."""
    check = f"{AS_WRITE}; SAVEPOINT run; {FAIL} WHERE NOT ({expected.differs}); {_STOP}"
    for place, statement in enumerate(wire_statements):
        # BEGIN succeeds only if an error has ended the transaction.
        yield f"BEGIN IMMEDIATE; {_STOP}" if place else [check, *expected.values]
        yield with_text(statement, _unless_stopped(text_of(statement)))


def _unless_stopped(text: str) -> str:
    """Add the prefix. The first statement of a text decides how a server runs it."""
    if text.startswith(PREAMBLE):
        return f"{PREAMBLE}{_UNLESS_STOPPED}{text.removeprefix(PREAMBLE)}"

    start = next(_VERB.finditer(text))
    verb = start[1].upper()
    if verb in ("EXPLAIN", "PRAGMA", "RELEASE", "ROLLBACK", "SAVEPOINT"):
        return text

    is_query = verb in ("SELECT", "VALUES")
    if verb == "WITH":
        is_query = parse(text[start.start(1) :]).kind is StatementKind.READ
    return f";{'SELECT 1;' if is_query else ''}{_UNLESS_STOPPED}{text}"


def with_checked_hits(query: WireStatement, schema: Schema | None) -> WireStatement:
    """Return the form of a search for a dry run. On a read connection, it needs no such check."""
    return with_text(query, check_hits(parse(text_of(query)), schema).text) if schema else query


def text_of(statement: WireStatement) -> str:
    """Return the SQL of a wire statement."""
    return statement if isinstance(statement, str) else statement[0]


def with_text(statement: WireStatement, text: str) -> WireStatement:
    """Return a wire statement with other SQL, and the same parameters."""
    if isinstance(statement, str):
        return text
    return type(statement)([text, *statement[1:]])  # preserves SpooledStatement
