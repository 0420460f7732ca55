"""Guard date function arguments whose values are known only on the server.

A column or expression may evaluate to 'now', which would make a date function read each node's
clock. The driver wraps such arguments in a guard, and `freeze` later inserts the client's time:

>>> print(guard_computed_times(parse("UPDATE t SET day = date(at)"), None).text)
UPDATE t SET day = date(CASE WHEN printf('%s.', lower(at)) IN ('now.', 'subsec.', 'subsecond.')
THEN strftime('%Y-%m-%d %H:%M:%fZ') ELSE at END)

A time zone cannot be replaced with a constant, so the guard aborts the write if a computed modifier
is 'localtime' or 'utc'.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite._sql.volatile_functions import (
    Volatility,
    is_computed,
    may_have_calls,
    modifiers_of,
    sources_of,
    times_of,
)
from pyrqlite.errors import NotSupportedError

_Guard = tuple[str, str]  # the SQL before and after an argument

_NOW = "strftime('%Y-%m-%d %H:%M:%fZ')"
_NO_SUBSEC = refuse_with("subsec cannot be a computed time value: use a literal or bind it")
_NO_ZONE = refuse_with(
    "a computed date modifier uses the local time zone, which can differ between nodes: "
    "convert the time in Python"
)
# Like the date functions, printf stops at a NUL. The trailing dot keeps `freeze` from treating
# these strings as time values.
_STORED_TIME = (
    "CASE WHEN printf('%s.', lower(",
    f")) IN ('now.', 'subsec.', 'subsecond.') THEN {_NOW}",
)
_MODIFIER = "CASE WHEN printf('%s.', lower(", f")) IN ('localtime.', 'utc.') THEN {_NO_ZONE}"
# As a time value, 'subsec' also adds milliseconds to the function's result. A guard around the
# argument cannot do that, so this guard raises an error for 'subsec'.
_OTHER_TIME = (
    "CASE printf('%.6s.', lower(",
    f")) WHEN 'now.' THEN {_NOW} WHEN 'subsec.' THEN {_NO_SUBSEC}",
)


def guard_computed_times(statement: Statement, schema: Schema | None) -> Statement:
    """Guard each computed time value and modifier in a write. Other statements are unchanged.

    Raises NotSupportedError for a random argument: the guard and the function would see different
    values.
    """
    if not may_have_calls(statement.text):
        return statement
    root = statement.tree
    if not isinstance(root, tree.Write | tree.CreateTableAs):
        return statement

    guards = dict(_guards(root, schema))
    if not guards:
        return statement

    edits = keep_names(unnamed_results(root), list(guards))

    # Process inner arguments first, so that copies of outer arguments include their guards.
    for argument in sorted(guards, key=lambda argument: argument.stop):
        if sources_of(argument) & Volatility.RANDOM:
            raise NotSupportedError(
                f"the random argument {statement.text_of(argument)} could make a date function "
                "read the clock, which differs between nodes: compute the time in the application "
                "and bind it"
            )

        before, after = guards[argument]
        copy = statement.numbered(argument.start, argument.stop, edits)
        edits.append(Edit(argument.start, argument.start, before))
        edits.append(Edit(argument.stop, argument.stop, f"{after} ELSE {copy} END"))

    return parse_once(splice(statement.text, edits))


def _guards(
    root: tree.Write | tree.CreateTableAs, schema: Schema | None
) -> Iterator[tuple[tree.Expression, _Guard]]:
    """Yield (argument, guard) for each date function argument that needs a guard."""
    exempt: set[tree.FunctionCall] = set()
    if isinstance(root, tree.Write):
        exempt.update(_exempt_calls(root, schema))

    for call in root.walk(tree.FunctionCall):
        if call in exempt:
            continue

        for time in filter(is_computed, times_of(call)):
            guard = _STORED_TIME if time.has(tree.Reference) else _OTHER_TIME
            yield time, guard
        for modifier in filter(is_computed, modifiers_of(call)):
            yield modifier, _MODIFIER


def _exempt_calls(write: tree.Write, schema: Schema | None) -> Iterator[tree.FunctionCall]:
    """Yield the calls to leave unguarded: calls in RETURNING, and indexed expressions.

    A guard would prevent SQLite from using the index. SQLite already rejects 'now' in an indexed
    expression.
    """
    parts: list[tree.AstNode | None] = [write.returning]
    if isinstance(write, tree.Insert):
        for upsert in write.upserts:
            parts += upsert.index
            parts.append(upsert.index_where)
    for part in filter(None, parts):
        yield from part.walk(tree.FunctionCall)

    table = schema.table(write.target.name.folded) if schema else None
    if table is None or isinstance(write, tree.Insert) or write.where is None:
        return

    indexed: list[list[object]] = []
    for index in table.indexes:
        if index.definition is not None:
            indexed += map(_outline, index.definition.walk(tree.FunctionCall))

    for call in write.where.walk(tree.FunctionCall):
        if _outline(call) in indexed:
            yield call


def _outline(call: tree.FunctionCall) -> list[object]:
    """Return a normalized form of a call, for comparing different spellings."""
    parts: list[object] = []
    for node in call.walk(tree.Expression):
        match node:
            case (
                tree.FunctionCall(word)
                | tree.Binary(operator=word)
                | tree.Reference(name=tree.Name(folded=word))
            ):
                parts.append((type(node), word))
            case tree.Literal(value):
                parts.append(value)
            case _ if not isinstance(node, tree.Parentheses):
                parts.append(type(node))
    return parts
