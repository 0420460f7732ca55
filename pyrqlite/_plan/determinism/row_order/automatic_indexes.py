"""Predict the row order of a subquery that SQLite reads through an automatic index.

With statistics, SQLite may build such an index for a subquery in a loop, although it scans the table
for the same query by itself. Only the plan of the whole write shows this. The index is sorted by the
columns that are compared, then by the query's other columns in table order, and then by rowid.
"""

import re
from collections.abc import Iterable

from pyrqlite._plan.determinism.row_order.functional_dependencies import ResolvedQuery
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.text_edits import Edit

_SEARCH = re.compile(r"search (?:main\.)?(.+) using automatic (?:partial )?covering index \((.+)\)")


def used_columns(resolved: ResolvedQuery) -> list[str]:
    """Return the columns of a query's only table that an automatic index would contain."""
    table = resolved.relations[0].table if len(resolved.relations) == 1 else None
    if table is None:
        return []

    query = resolved.query
    references = set(query.walk(tree.Reference)).difference(resolved.outer_references())
    names = {reference.name.folded for reference in references}
    return [
        column.name
        for column in table.columns
        if column is not table.rowid_column and (query.has(tree.Star) or fold(column.name) in names)
    ]


def alias_edits(query: tree.Query, alias: str) -> list[Edit]:
    """Return the edits that give a query's only table an alias of its own.

    A line of a plan names only the table or alias, which several subqueries often share.
    """
    if query.select is None or query.select.from_ is None:
        return []

    [source] = query.select.from_.sources
    if source.alias:
        edits = [Edit(source.alias.start, source.alias.stop, alias)]
    else:
        edits = [Edit(source.relation.stop, source.relation.stop, f" AS {alias}")]

    name = source.qualifier
    columns: set[tree.Reference | tree.Star] = {*query.walk(tree.Reference), *query.walk(tree.Star)}
    for inner in query.walk(tree.Query):
        if inner is not query and any(item.qualifier == name for item in inner.walk(tree.Source)):
            columns.difference_update(inner.walk(tree.AstNode))

    for column in columns:
        if column.table and column.table.folded == name:
            edits.append(Edit(column.start, column.table.stop, alias))
    return edits


def sort_columns(steps: Iterable[str], alias: str, used: list[str]) -> list[str] | None:
    """Return the columns that order the matching rows, or None if there is no automatic index.

    `steps` are the folded lines of the subqueries in the write's plan.

    >>> step = "search job using automatic partial covering index (state=?)"
    >>> sort_columns([step], "job", ["name", "state", "due"])
    ['name', 'due']
    """
    for step in steps:
        match = _SEARCH.match(step)
        if match is None or match[1] != fold(alias):
            continue

        compared = {term.removesuffix("=?") for term in match[2].split(" and ")}
        if compared <= set(map(fold, used)):
            return [name for name in used if fold(name) not in compared]
    return None
