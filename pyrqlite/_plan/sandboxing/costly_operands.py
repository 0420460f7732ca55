"""Find the operands that `operand_checks` must not evaluate twice. Python checks those instead.

SQLite may replace the name of a computed column by the column's expression. A short operand can
therefore hide a subquery, or a chain of computed columns. Columns are matched by name, and a wrong
guess costs only time.

In such a chain, each step applies a checked function to a column that the previous step has
computed. The check in SQL names its operand twice, so the expanded expression would double at each
step. Up to _MAX_DOUBLINGS steps are cheap enough. This chain has four. `base` is not one of them,
because its operand is a stored column:

>>> statement = parse('''
...     WITH base AS (SELECT substr(name, 2) AS a FROM tag),
...          step1 AS (SELECT substr(a, 2) AS b FROM base),
...          step2 AS (SELECT substr(b, 2) AS c FROM step1),
...          step3 AS (SELECT substr(c, 2) AS d FROM step2)
...     SELECT substr(d, 2) AS step4 FROM step3 ''')
>>> operands = [call.arguments[0] for call in statement.tree.walk(tree.FunctionCall)]
>>> costly = costly_to_repeat(operands, statement.tree, Schema())
>>> sorted(map(statement.text_of, costly))
['a', 'b', 'c', 'd']
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import has_subquery
from pyrqlite._plan.binding.used_tables import views_in
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, Table, reachable

_MAX_DOUBLINGS = 3


class _Result(NamedTuple):
    """A result column of a query or view."""

    name: str  # folded; empty if it has none
    value: tree.AstNode
    select: tree.Select


def costly_to_repeat(
    operands: Sequence[tree.Expression], root: tree.AstNode, schema: Schema
) -> set[tree.Expression]:
    """Return the operands that must be evaluated only once."""
    tables = _stored_tables(root, schema)
    definitions = [root, *(view.definition for view in views_in([root], schema))]
    results = [result for node in definitions for result in _results(node, tables)]
    used = {operand: _column_names(operand, tables) for operand in operands}

    # A subquery would run twice, and SQLite computes all rows of a CTE that is used twice.
    costly = {operand for operand in operands if has_subquery(operand)}
    for result in _with_subqueries(results, tables):
        own_parts = set(result.value.walk(tree.Expression))
        users = {operand for operand in operands if result.name in used[operand]}
        costly |= users - own_parts

    # In a chain, an operand is part of one computed column, and uses another.
    names = {result.name for result in results}
    users = {operand for operand in operands if names & used[operand]}
    chained: set[tree.Expression] = set()
    steps = set()
    for result in results:
        if links := users.intersection(result.value.walk(tree.Expression)):
            chained |= links
            steps.add(result.select)

    if len(steps) > _MAX_DOUBLINGS:
        costly |= chained
    return costly


def _stored_tables(root: tree.AstNode, schema: Schema) -> dict[str, Table]:
    """Return the tables that a statement reads, by the names that always mean a table in it."""
    ctes = {cte.name.folded for cte in root.walk(tree.CTE)}
    tables = {}
    others = set()
    for source in root.walk(tree.Source):
        relation = source.relation
        name = relation.name.folded if isinstance(relation, tree.TableRef) else ""
        if name in schema.tables and name not in ctes:
            tables[source.qualifier] = schema.tables[name]
        else:
            others.add(source.qualifier)

    return {alias: table for alias, table in tables.items() if alias not in others}


def _column_names(node: tree.AstNode, tables: dict[str, Table]) -> set[str]:
    """Return the names in a node that may refer to computed columns."""
    return {
        reference.name.folded
        for reference in node.walk(tree.Reference)
        if reference.table is None or reference.table.folded not in tables
    }


def _results(root: tree.AstNode, tables: dict[str, Table]) -> Iterator[_Result]:
    """Yield the result columns whose expressions SQLite may copy to the places that use them."""
    column_lists: dict[tree.AstNode, Sequence[str]] = {}  # for each SELECT of a derived table
    stored: set[tree.AstNode] = set()
    for node in root.walk(tree.AstNode):
        match node:
            case tree.CTE(is_materialized=True):
                stored.update(node.subquery.query.cores)
            case tree.CTE(subquery=tree.Subquery(query)) | tree.CreateView(query=query):
                names = node.columns.folded if node.columns else ()
                column_lists.update(dict.fromkeys(query.cores, names))
            case tree.Source(relation=tree.Subquery(query)):
                column_lists.update(dict.fromkeys(query.cores, ()))

    for select in root.walk(tree.Select):
        is_derived = select in column_lists
        if select in stored or (is_derived and (select.group or select.is_distinct)):
            continue

        columns = [column for column in select.columns if isinstance(column, tree.ResultColumn)]
        listed = column_lists.get(select, ())
        if len(columns) < len(select.columns):  # after a star, a listed name may mean any column
            yield from (_Result(name, select, select) for name in listed)
        else:
            for name, column in zip(listed, columns, strict=False):
                yield _Result(name, column.value, select)

        for column in columns:
            alias = column.alias.folded if column.alias else ""
            # Within its own query, an alias gives way to a table's column.
            is_hidden = any(table.column(alias) for table in tables.values())
            if is_derived or not is_hidden:
                yield _Result(alias, column.value, select)


def _with_subqueries(results: Sequence[_Result], tables: dict[str, Table]) -> list[_Result]:
    """Return the results that run a subquery, directly or through other results."""
    users = defaultdict(list)
    for result in results:
        for name in _column_names(result.value, tables):
            users[name].append(result)

    direct = [result for result in results if has_subquery(result.value)]
    return reachable(direct, lambda result: users[result.name])
