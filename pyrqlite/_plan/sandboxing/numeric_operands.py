"""Find the operands that a statement converts to numbers, and that may be text.

The string 'inf' becomes infinity in SQLite 3.55, and zero in 3.53.

>>> from pyrqlite._sql.statement import parse
>>> statement = parse("SELECT count(*) FROM t WHERE (a + 1) * length(b) > CAST(? AS REAL)")
>>> [statement.text_of(operand) for operand in numeric_operands(statement.tree, Schema())]
['a', '?']
"""

from collections.abc import Iterator, Sequence

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, affinity_of
from pyrqlite._sql.volatile_functions import DATE_FUNCTIONS

_CONVERTING = frozenset({"abs", "avg", "round", "sum", "total"})
_NEVER_INF = frozenset({*_CONVERTING, *DATE_FUNCTIONS, "count", "instr", "length", "sign"})
_KINDS = frozenset({tree.Binary, tree.Unary, tree.Cast, tree.FunctionCall})


def numeric_operands(root: tree.AstNode, schema: Schema) -> list[tree.Expression]:
    """Return the operands to check. An expression that may have to match an index is left out."""
    operands = list(filter(_may_be_inf, _all_converted(root)))
    if not operands:
        return []

    indexed = schema.keep(_converted_in_indexes, schema)
    return [operand for operand in operands if not indexed or indexed.isdisjoint(names_in(operand))]


def _converted_in_indexes(schema: Schema) -> set[str]:
    names: set[str] = set()
    for table in schema.tables.values():
        for index in table.indexes:
            if (index.partial or None in index.columns) and index.definition:
                for operand in _all_converted(index.definition):
                    names.update(names_in(operand))
    return names


def _all_converted(root: tree.AstNode) -> Iterator[tree.Expression]:
    returned = _returned_calls(root)
    for node in root.walk(tree.Expression):
        if type(node) in _KINDS and node not in returned:
            yield from _converted(node)


def _returned_calls(root: tree.AstNode) -> set[tree.Expression]:
    """Return results such as `sum(x)`. The sandbox notices if a query returns infinity."""
    if not isinstance(root, tree.Query) or root.select is None:
        return set()

    columns = [column for column in root.select.columns if isinstance(column, tree.ResultColumn)]
    return {column.value for column in columns if isinstance(column.value, tree.FunctionCall)}


def _converted(node: tree.Expression) -> Sequence[tree.Expression]:
    match node:
        case tree.Binary(left, "+" | "-" | "*" | "/" | "%", right):
            return left, right
        case tree.Unary("-", operand):
            return (operand,)
        case tree.Cast(operand, tree.TypeName(words)) if affinity_of(words) in ("REAL", "NUMERIC"):
            return (operand,)
        case tree.FunctionCall(function, arguments=arguments) if function in _CONVERTING:
            return arguments[:1]
    return ()


def _may_be_inf(operand: tree.Expression) -> bool:
    """Return False if an operand's syntax shows that it is not the string 'inf'."""
    match tree.unwrap(operand):
        case tree.Literal(value):
            return "inf" in str(value).lower()
        case tree.Binary(operator=operator):
            return operator in ("||", "->>")
        case tree.Unary(operator):
            return operator == "+"
        case tree.Cast(_, tree.TypeName(words)):
            return affinity_of(words) in ("TEXT", "BLOB")
        case tree.FunctionCall(function):
            return function not in _NEVER_INF
    return True
