"""Recognize the SQL that SQLite 3.53.2 gets wrong, and the client's newer SQLite gets right.

The commit stores the server's result, so a transaction must read that result too.

| form | SQLite 3.53.2 |
|---|---|
| `x NOT IN (SELECT y FROM t)` | overlooks a NULL in a descending index |
| `group_concat` over a window | loses separators next to empty strings |
| a descending `RANGE` frame with an offset | rounds its bounds differently |
| a window function beside a subquery's aggregate | may aggregate over other rows |
| `json_tree` with a path | splits the path elsewhere for `key` and `path` |
| `excluded.x` after a virtual column | may take the value for a REAL |
"""

import re
from collections.abc import Iterator

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._sql import tree
from pyrqlite._sql.functions import AGGREGATES
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Column, Schema, Table

_PLAIN_PATH = re.compile(r"[^\\]*[^\\\]]")  # no escape sequence, and no array index at its end
_KINDS = frozenset({tree.In, tree.FunctionCall, tree.Window, tree.TableRef})
_VIRTUAL = 2  # the `Column.hidden` of a virtual generated column


def check_server_bugs(root: tree.AstNode, schema: Schema) -> None:
    """Raise NeedsServer if a statement has one of the forms, apart from the upsert."""
    has_window = False
    for node in root.walk(tree.AstNode):
        if type(node) not in _KINDS:
            continue

        match node:
            case tree.In() if _may_miss_null(node, schema) and node not in _filters(root):
                raise NeedsServer("SQLite versions disagree on NULL in a descending index")
            case tree.FunctionCall("group_concat" | "string_agg") if node.over:
                raise NeedsServer(f"SQLite versions disagree on {node.function}() over a window")
            case tree.FunctionCall() if node.over:
                has_window = True
            case tree.Window(units="RANGE", bounds=[_, *_]) if _may_descend(node):
                raise NeedsServer("SQLite versions disagree on a descending RANGE frame")
            case tree.TableRef(name, tree.Parentheses([_, path])) if name.folded == "json_tree":
                if not (isinstance(path, tree.Literal) and _PLAIN_PATH.fullmatch(str(path.value))):
                    raise NeedsServer("SQLite versions disagree on json_tree() for some paths")

    if has_window and _selects_inner_aggregate(root):
        raise NeedsServer("SQLite versions disagree on a subquery beside a window function")


def may_become_real(column: Column, table: Table) -> bool:
    """Return whether the server may give `excluded.column` the affinity of an earlier REAL column."""
    earlier = table.columns[: table.columns.index(column)]
    has_virtual = any(other.hidden == _VIRTUAL for other in earlier)
    return has_virtual and any(other.affinity == "REAL" for other in earlier)


def _may_miss_null(test: tree.In, schema: Schema) -> bool:
    """Return whether SQLite may answer an IN straight from a descending index that has a NULL."""
    among = test.among
    if isinstance(among, tree.Parentheses) and len(among.items) != 1:
        return False
    if isinstance(among, tree.Subquery):
        select = among.query.select
        if select is None or select.where is not None:
            return False

    has_all_columns = isinstance(among, tree.TableRef) or among.has(tree.Star)
    for reference in among.walk(tree.TableRef):
        table = schema.table(reference.name.folded)
        for column in _descending_columns(table) if table else ():
            if not column.not_null and (has_all_columns or fold(column.name) in names_in(among)):
                return True
    return False


def _descending_columns(table: Table) -> Iterator[Column]:
    definitions = [table.definition, *(index.definition for index in table.indexes)]
    for definition in filter(None, definitions):
        for term in definition.walk(tree.OrderingTerm):
            if term.direction == "DESC":
                yield from filter(None, map(table.column, names_in(term)))
        if any(key.is_descending for key in definition.walk(tree.PrimaryKey)):
            yield from table.primary_key


def _filters(root: tree.AstNode) -> Iterator[tree.In]:
    """Yield the IN tests that are terms of a WHERE clause, which treats NULL as false."""
    for node in root.walk(tree.AstNode):
        if isinstance(node, tree.Select | tree.Update | tree.Delete):
            for term in tree.conjuncts(node.where):
                if isinstance(term, tree.In) and not term.is_negated:
                    yield term


def _may_descend(window: tree.Window) -> bool:
    """Return whether a window's order is descending, or comes from another window."""
    return not window.order or window.order[0].direction == "DESC"


def _selects_inner_aggregate(root: tree.AstNode) -> bool:
    """Return whether a result column has a subquery that may aggregate a column of its query."""
    columns = root.walk(tree.ResultColumn)
    subqueries = (query for column in columns for query in column.walk(tree.Subquery))
    calls = (call for query in subqueries for call in query.walk(tree.FunctionCall))
    return any(
        call.function in (*AGGREGATES, "min", "max") and call.has(tree.Reference) for call in calls
    )
