"""Guard the arguments of date functions whose values only the server knows.

A column or an expression may yield the text 'now'. A date function would then read the clock of each node. So the
driver wraps such an argument in a guard, into which `freeze` later puts the client's time:

    date(at)
    date(CASE WHEN <at means now> THEN strftime('%Y-%m-%d %H:%M:%fZ') ELSE at END)

No constant can replace a time zone. If a computed modifier is 'localtime' or 'utc', its guard fails the write.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from pyrqlite._plan.determinism.volatile_calls import keep_names, unnamed_results
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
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
_NO_SUBSEC = refuse_with("a computed time is subsec: write it as a literal, or bind it")
_NO_ZONE = refuse_with(
    "a computed modifier depends on the time zone of each node: convert the time in the program"
)
# printf stops at a NUL, as date functions do. The dot keeps `freeze` from taking these texts for times.
_STORED_TIME = (
    "CASE WHEN printf('%s.', lower(",
    f")) IN ('now.', 'subsec.', 'subsecond.') THEN {_NOW}",
)
_MODIFIER = "CASE WHEN printf('%s.', lower(", f")) IN ('localtime.', 'utc.') THEN {_NO_ZONE}"
# 'subsec' would also change the format of the result, which a guard inside the call cannot do.
_OTHER_TIME = (
    "CASE printf('%.6s.', lower(",
    f")) WHEN 'now.' THEN {_NOW} WHEN 'subsec.' THEN {_NO_SUBSEC}",
)


def guard_computed_times(statement: Statement, schema: Schema | None) -> Statement:
    """Return a write with a guard around each computed time and modifier; any other statement unchanged.

    Raises NotSupportedError for a random argument: the guard and the function would see different values.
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
    # Inner arguments come first, so that the copy of an outer one has their guards too.
    for argument in sorted(guards, key=lambda argument: argument.stop):
        if sources_of(argument) & Volatility.RANDOM:
            raise NotSupportedError(
                f"the random text {statement.text_of(argument)} could make a date function read the clock of "
                "each node: compute the time in the program and bind it"
            )
        before, after = guards[argument]
        copy = _copy(statement, argument, edits)
        edits.append(Edit(argument.start, argument.start, before))
        edits.append(Edit(argument.stop, argument.stop, f"{after} ELSE {copy} END"))
    return parse_once(splice(statement.text, edits))


def _guards(
    root: tree.Write | tree.CreateTableAs, schema: Schema | None
) -> Iterator[tuple[tree.Expression, _Guard]]:
    """Yield the arguments that need a guard, each with its guard."""
    exempt = set(_exempt_calls(root, schema)) if isinstance(root, tree.Write) else set()
    for call in root.walk(tree.FunctionCall):
        if call not in exempt:
            for time in filter(is_computed, times_of(call)):
                yield time, _STORED_TIME if time.has(tree.Reference) else _OTHER_TIME
            for modifier in filter(is_computed, modifiers_of(call)):
                yield modifier, _MODIFIER


def _exempt_calls(write: tree.Write, schema: Schema | None) -> Iterator[tree.FunctionCall]:
    """Yield the calls whose result is not stored, and those by which SQLite finds an index.

    A guard would keep SQLite from using the index. SQLite itself refuses 'now' in an indexed expression.
    """
    parts: list[tree.AstNode | None] = [write.returning]
    for upsert in write.upserts if isinstance(write, tree.Insert) else ():
        parts += (*upsert.index, upsert.index_where)
    for part in filter(None, parts):
        yield from part.walk(tree.FunctionCall)
    table = schema.table(write.target.name.folded) if schema else None
    if table and not isinstance(write, tree.Insert) and write.where:
        indexes = filter(None, (index.definition for index in table.indexes))
        indexed = [_outline(call) for index in indexes for call in index.walk(tree.FunctionCall)]
        yield from (
            call for call in write.where.walk(tree.FunctionCall) if _outline(call) in indexed
        )


def _outline(call: tree.FunctionCall) -> list[object]:
    """Return what two spellings of the same call have in common."""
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


def _copy(statement: Statement, node: tree.AstNode, edits: Sequence[Edit]) -> str:
    """Return the text of a node with the edits inside it, and a number after each `?`."""
    numbers = [
        Edit(each.start, each.stop, f"?{each.number}")
        for each in statement.placeholders.all
        if each.text == "?"
    ]
    inside = [
        Edit(start - node.start, stop - node.start, text)
        for start, stop, text in (*edits, *numbers)
        if node.start <= start < node.stop
    ]
    return splice(statement.text_of(node), inside)
