"""Make the server check a statement's computed values against a lowered `SQLITE_LIMIT_LENGTH`.

No value may be as long as the blob in the guard, so SQLite raises its own error:

>>> print(with_length_guards(parse("UPDATE t SET a = a || ?"), 1000).text)
UPDATE t SET a = CASE WHEN octet_length(a || ?1) > 1000 THEN zeroblob(4294967296) ELSE a || ?1 END
"""

from collections.abc import Iterator, Set

from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import words
from pyrqlite._sql.parameters import numbering
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit

# The functions whose result can be longer than each of their arguments.
_GROWING = words(
    """
    char concat concat_ws format group_concat hex json_array json_group_array json_group_object
    json_insert json_object json_patch json_pretty json_quote json_replace json_set jsonb_array
    jsonb_group_array jsonb_group_object jsonb_insert jsonb_object jsonb_patch jsonb_replace
    jsonb_set printf quote randomblob replace strftime string_agg zeroblob
    """
)
_COMPARISONS = ("=", "<", "<=", ">", ">=", "IS")
_TOO_BIG = f"zeroblob({2**32})"


def with_length_guards(
    statement: Statement, limit: int, python_names: Set[str] = frozenset()
) -> Statement:
    """Return a statement that fails if it computes a string or blob of more than `limit` bytes.

    A guard computes its value twice, so it skips calls of `python_names`. The sandbox checks those.
    """
    root = statement.tree
    if not isinstance(root, tree.Query | tree.Write | tree.CreateTableAs):
        return statement

    skipped = {part for key in _possible_index_keys(root) for part in key.walk(tree.Expression)}
    for chain in filter(_may_grow, root.walk(tree.Binary)):
        if isinstance(chain.left, tree.Binary):
            skipped.add(chain.left)  # in `a || b || c`, the whole is the longest

    edits = []
    for value in root.walk(tree.Expression):
        if value in skipped or not _may_grow(value):
            continue
        if not python_names or python_names.isdisjoint(operations_in(value)):
            length = f"octet_length({statement.numbered(value.start, value.stop)})"
            guard = f"CASE WHEN {length} > {limit} THEN {_TOO_BIG} ELSE "
            edits += [Edit(value.start, value.start, guard), Edit(value.stop, value.stop, " END")]

    if not edits:
        return statement
    numbers = numbering(mark for mark in statement.placeholders.all if mark.text == "?")
    return rewrite(statement, edits + numbers)


def _may_grow(value: tree.Expression) -> bool:
    if isinstance(value, tree.Binary):
        return value.operator == "||"
    return isinstance(value, tree.FunctionCall) and value.function in _GROWING


def _possible_index_keys(root: tree.AstNode) -> Iterator[tree.AstNode]:
    """Yield the expressions that must keep their text, because they may match an index."""
    for upsert in root.walk(tree.Upsert):
        yield from upsert.index
        if upsert.index_where is not None:
            yield upsert.index_where

    for node in root.walk(tree.AstNode):
        operands = []
        match node:
            case tree.Binary(left, operator, right) if operator in _COMPARISONS:
                operands = [left, right]
            case tree.In(operand) | tree.Between(operand):
                operands = [operand]
            case tree.Query(order=order, operators=()):
                operands = [term.value for term in order]

        for operand in operands:
            has_other_input = operand.has(tree.Parameter) or operand.has(tree.Query)
            if operand.has(tree.Reference) and not has_other_input:
                yield operand
