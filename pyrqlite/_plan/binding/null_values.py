"""Decide whether a value that a write stores may be NULL, without running the write.

>>> schema = make_schema("CREATE TABLE t(a NOT NULL, b)")
>>> write = parse("UPDATE t SET b = a + 1, b = coalesce(b, 0), b = b, b = 1 / a").tree
>>> [may_be_null(each.value, write, schema) for each in write.assignments]
[False, False, True, True]
"""

from collections.abc import Iterator

from pyrqlite._plan.binding.column_values import inserted_columns, is_of_trigger_row
from pyrqlite._sql import tree
from pyrqlite._sql.functions import CLOCK_KEYWORDS
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.volatile_functions import DATE_FUNCTIONS, Volatility, source_of_call

_NEVER_NULL = CLOCK_KEYWORDS | {"count", "random", "randomblob", "row_number", "typeof"}
_NULL_ONLY_FOR_NULL = ("abs", "hex", "length", "lower", "ltrim", "rtrim", "substr", "trim", "upper")


def values_for(names: set[str], write: tree.Write, table: Table) -> Iterator[tree.AstNode]:
    """Yield the expressions, or the `*`, that a write stores in a column with these folded names."""
    if isinstance(write, tree.Update):
        for assignment in write.assignments:
            if any(target.folded in names for target in assignment.columns):
                yield assignment.value

    if not isinstance(write, tree.Insert) or not isinstance(write.source, tree.Query):
        return

    columns = inserted_columns(write, table)
    for place in (place for place, name in enumerate(columns) if name in names):
        for core in write.source.cores:
            if isinstance(core, tree.Values):
                for row in core.rows:
                    yield from row.items[place : place + 1]
            elif stars := [item for item in core.columns if isinstance(item, tree.Star)]:
                yield stars[0]
            else:
                yield from core.columns[place : place + 1]


def may_be_null(
    value: tree.AstNode, write: tree.Write, schema: Schema, *, column: str = "", fired_on: str = ""
) -> bool:
    """Return whether one of `values_for` may be NULL. Parameters are left to the caller.

    A `*` is assumed to supply `column` from a column of that name. `fired_on` is the table of NEW
    and OLD.
    """
    waiting = [value]
    while waiting:
        match node := waiting.pop():
            case tree.Star():
                if _allows_null(column, _sources(write), schema):
                    return True
            case tree.Reference(name=name):
                is_own_row = fired_on and is_of_trigger_row(node)
                if _allows_null(name.text, {fired_on} if is_own_row else _sources(write), schema):
                    return True
            case tree.FunctionCall("coalesce" | "ifnull", arguments=[*_, last]):
                waiting.append(last)
            case _:
                operands = _operands(node)
                if operands is None:
                    return True
                waiting += operands
    return False


def _operands(node: tree.AstNode) -> list[tree.Expression] | None:
    """Return the operands that can make a value NULL, or None if it may be NULL without them."""
    match node:
        case tree.Literal(value):
            return None if value is None else []
        case tree.Parameter() | tree.Exists() | tree.Binary(operator="IS" | "IS NOT"):
            return []
        case tree.Binary(left, operator, right) if operator not in ("/", "%", "->", "->>"):
            return [left, right]
        case tree.Parentheses([inner]) | tree.Unary(_, inner) | tree.ResultColumn(inner):
            return [inner]
        case tree.Cast(inner) | tree.Collate(inner):
            return [inner]
        case tree.Case(_, branches, tree.Expression() as otherwise):
            return [otherwise, *(branch.result for branch in branches)]
        case tree.FunctionCall(function, arguments=arguments):
            if function in _NULL_ONLY_FOR_NULL:
                return arguments
            is_constant = all(isinstance(argument, tree.Literal) for argument in arguments)
            is_now = function in DATE_FUNCTIONS and Volatility.CLOCK in source_of_call(node)
            if function in _NEVER_NULL or (is_now and is_constant):
                return []
    return None


def _sources(write: tree.Write) -> set[str]:
    """Return the tables from which a write may take a column. None is certain in an outer join."""
    if any({"LEFT", "RIGHT", "FULL"} & set(source.join) for source in write.walk(tree.Source)):
        return set()

    sources = {relation.name.folded for relation in write.walk(tree.TableRef)}
    if isinstance(write, tree.Update):
        sources.add(write.target.name.folded)
    return sources


def _allows_null(name: str, sources: set[str], schema: Schema) -> bool:
    """Return whether a column is unknown, or allows NULL in one of these tables."""
    answers = []
    for table in filter(None, map(schema.table, sources)):
        if column := table.column(name):
            answers.append(not column.not_null and column != table.rowid_column)
        elif table.is_rowid(name):
            answers.append(False)
    return not answers or any(answers)
