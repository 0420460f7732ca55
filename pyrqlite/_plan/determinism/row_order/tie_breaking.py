"""Make a write choose the same rows in the sandbox and with every SQLite version.

When rows tie, SQLite picks whichever it finds first, which depends on the query plan. The driver
therefore spells out the order in which SQLite would find the rows anyway (`scan_order.py`):

>>> from pyrqlite._plan.determinism.row_order.scan_order import Loop
>>> from pyrqlite._plan.determinism.row_order.tied_queries import find_ties
>>> schema = make_schema("CREATE TABLE job(id INTEGER PRIMARY KEY, priority)")
>>> delete = parse("DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY priority LIMIT 1)")
>>> print(break_ties(delete, find_ties(delete.tree, schema), [(Loop(0, "job", ()),)]).text)
DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY priority, "job"."id" LIMIT 1)

The write then takes the rows that the same query returns, and needs no additional sort. Some plans,
such as a multi-index OR, have no such order. Their queries stay as they are, and only the nodes run
them, which all have the same statistics.

A query can still find tied rows in another order: on a follower or replica with other statistics,
after ANALYZE or a rebuild in the same transaction, or after a write if an index serves its LIKE. A
node's open read connections also keep old statistics until the schema changes.
"""

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

from pyrqlite._plan.binding.index_expressions import expression_tree, qualified_sql
from pyrqlite._plan.determinism.row_order.functional_dependencies import Relation
from pyrqlite._plan.determinism.row_order.scan_order import Loop, ScanOrder
from pyrqlite._plan.determinism.row_order.tied_queries import TiedQuery
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Table
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice


class _Term(NamedTuple):
    """A term to append to ORDER BY."""

    sql: str
    is_descending: bool = False


def break_ties(
    statement: Statement,
    ties: Sequence[TiedQuery],
    orders: Sequence[ScanOrder] = (),
    *,
    copies: bool = True,
) -> Statement:
    """Append a unique key to each ambiguous sort order in a write, where possible.

    `ties` comes from `find_ties`, and `orders` has the plans of those queries. If `copies` is false, a
    query is left alone if the write inserts all its rows.
    """
    edits = []
    for tied, order in zip_longest(ties, orders):
        if tied.is_copy and not copies:
            continue
        if edit := tie_breaker(tied, order):
            edits.append(edit)
    if not edits:
        return statement

    root = statement.tree
    if isinstance(root, tree.CreateTableAs):
        edits += keep_names(unnamed_results(root), edits)
    return statement.variant(splice(statement.text, edits))


def tie_breaker(tied: TiedQuery, order: ScanOrder) -> Edit | None:
    """Return the edit that spells out a query's plan, or None if no ORDER BY can."""
    planned: list[_Term] = []
    for loop in order or ():
        planned += _loop_terms(tied.resolved.relations[loop.place], loop)

    terms = _missing_terms(tied, planned)
    return _append(tied.resolved.query, terms) if terms else None


def can_break(tied: TiedQuery) -> bool:
    """Return whether a query has a tie-breaker with some plans."""
    keys = [term for relation in tied.resolved.relations for term in _key_terms(relation)]
    return bool(_missing_terms(tied, keys))


def _missing_terms(tied: TiedQuery, candidates: Sequence[_Term]) -> list[_Term] | None:
    """Return the candidates that make a query's order unique, or None if they do not suffice."""
    resolved = tied.resolved
    if not resolved.is_plain:
        return None
    if tied.is_copy and not resolved.order and resolved.has_inner_order:
        return None  # the application may rely on that order, as in a ranking

    terms = []
    values = list(resolved.order)
    for term in dict.fromkeys(candidates):
        value = expression_tree(term.sql)
        if not resolved.is_same(value, resolved.closure(values), resolved.collation(value)):
            terms.append(term)
            values.append(value)

    return terms if resolved.is_unique(values) else None


def _append(query: tree.Query, terms: Sequence[_Term]) -> Edit:
    text = ", ".join(f"{term.sql} DESC" if term.is_descending else term.sql for term in terms)
    if query.order:
        end = query.order[-1].stop
        return Edit(end, end, f", {text}")
    if query.limit:
        return Edit(query.limit.start, query.limit.start, f"ORDER BY {text} ")
    return Edit(query.stop, query.stop, f" ORDER BY {text}")


def _loop_terms(relation: Relation, loop: Loop) -> Iterator[_Term]:
    """Yield the terms by which a loop visits a table's rows. Some of them may be redundant."""
    table = relation.table
    if table is not None:
        for place, column in enumerate(loop.columns):
            if column.name is None:
                sql = _indexed_expression(relation, table, loop.btree, place)
            else:
                sql = _collated(relation, table, column.name, column.collation)
            if sql is None:
                return
            yield _Term(sql, column.is_descending != loop.is_reversed)

    for term in _key_terms(relation):
        yield _Term(term.sql, loop.is_reversed)


def _key_terms(relation: Relation) -> Iterator[_Term]:
    """Yield the columns that identify a row, and by which the rows are stored."""
    if relation.json_arguments:
        yield _Term(_qualified(relation, "id"))

    table = relation.table
    if table is None or table.kind != "table":
        return

    # VACUUM may renumber implicit rowids on one node, but it keeps their order.
    if rowid := table.rowid_name:
        yield _Term(_qualified(relation, rowid))
        return

    for index in table.indexes:
        if index.origin == "pk":
            for name, collation in zip(index.columns, index.collations, strict=True):
                yield _Term(_collated(relation, table, name or "", collation))


def _indexed_expression(relation: Relation, table: Table, name: str, place: int) -> str | None:
    """Return the SQL of an expression in the index `name`, or None if it cannot be parsed."""
    [index] = [index for index in table.indexes if fold(index.name) == name]
    if not isinstance(index.definition, tree.CreateIndex):
        return None

    value = index.definition.columns[place].value
    return qualified_sql(value, index, table, relation.name)


def _collated(relation: Relation, table: Table, name: str, collation: str) -> str:
    sql = _qualified(relation, name)
    column = table.column(name)
    if column is not None and table.collation(column) == collation.upper():
        return sql
    return f"{sql} COLLATE {quote_name(collation)}"


def _qualified(relation: Relation, column: str) -> str:
    # An unqualified name could refer to a result column.
    return f"{quote_name(relation.name)}.{quote_name(column)}"
