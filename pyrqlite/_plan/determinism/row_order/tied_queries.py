"""Find the queries in a write whose row order affects the data, and depends on the query plan.

| a write uses a query | so the order decides |
|---|---|
| with LIMIT or OFFSET | which rows are taken |
| as a scalar subquery | which row supplies the value |
| as the source of new rows | their generated keys or implicit rowids, and which of them conflict |

Implicit rowids count because they break the ties of later writes.
"""

from collections.abc import Iterator
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import constant_rows, names_in
from pyrqlite._plan.determinism.row_order.functional_dependencies import (
    RelationScope,
    ResolvedQuery,
    has_aggregate,
)
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement


class TiedQuery(NamedTuple):
    """A query in a write whose rows can tie."""

    resolved: ResolvedQuery
    is_copy: bool = False  # the write inserts all its rows, instead of using only the first rows


def find_ties(root: tree.AstNode, schema: Schema) -> list[TiedQuery]:
    """Return the queries of a write whose order is ambiguous, and matters."""
    if not (root.has(tree.From) or root.has(tree.Limit)):
        return []

    ties = []
    for tied in _order_sensitive_queries(root, schema):
        if tied.is_copy and _has_one_plan(tied.resolved):
            continue
        if _can_tie(tied.resolved):
            ties.append(tied)
    return ties


def may_choose_rows(statement: Statement) -> bool:
    """Return whether a write may use only the first rows of a query, whatever the schema is."""
    root = statement.tree
    if not isinstance(root, tree.Write | tree.CreateTableAs) or not root.has(tree.From):
        return False
    return any(not tied.is_copy for tied in _order_sensitive_queries(root, Schema()))


# Where the order of rows matters


def _order_sensitive_queries(root: tree.AstNode, schema: Schema) -> Iterator[TiedQuery]:
    """Yield order-sensitive queries: queries with LIMIT, scalar subqueries and INSERT sources."""
    copied: set[tree.Query] = set()

    # Each item is (node, scope, whether it is a scalar subquery).
    waiting = [(root, RelationScope(schema, {}), False)]
    while waiting:
        node, scope, is_scalar = waiting.pop()
        match node:
            case tree.Returning():  # its result is not stored
                pass

            case tree.Exists(tree.Subquery(query)):
                waiting += _parts(query, scope)

            case tree.Query():
                if is_scalar or has_limit(node):
                    yield TiedQuery(ResolvedQuery(node, scope))
                elif node in copied:
                    yield TiedQuery(ResolvedQuery(node, scope), is_copy=True)
                waiting += _parts(node, scope)

            case tree.Subquery(query):  # a scalar subquery evaluates to its first row
                waiting.append((query, scope, True))

            case tree.Insert() | tree.Update() | tree.Delete():
                scope = scope.with_tables(node.with_)
                target = ResolvedQuery(_as_query(node), RelationScope(schema, {}))
                if has_limit(target.query):
                    yield TiedQuery(target)

                if isinstance(node, tree.Insert) and node.query and _depends_on_order(node, schema):
                    copied.add(node.query)

                inner = scope._replace(outer=target)
                waiting += ((part, inner, False) for part in node.children())

            case tree.CreateTableAs(query=query):
                copied.add(query)
                waiting.append((query, scope, False))

            case tree.In(among=rows) | tree.Source(relation=rows) | tree.CTE(subquery=rows):
                waiting += ((part, scope, False) for part in node.children() if part is not rows)
                if isinstance(rows, tree.Subquery):
                    waiting.append((rows.query, scope, False))
                else:
                    waiting.append((rows, scope, False))

            case _:
                waiting += ((part, scope, False) for part in node.children())


def _depends_on_order(insert: tree.Insert, schema: Schema) -> bool:
    """Return whether insertion order determines the new rows' rowids or which rows conflict."""
    if constant_rows(insert):
        return False
    if insert.upserts or insert.resolution in ("IGNORE", "REPLACE"):
        return True

    table = schema.table(insert.target.name.folded)
    if table is None or table.kind != "table" or table.without_rowid:
        return False
    if insert.columns is None:
        return table.rowid_column is None

    names = insert.columns.folded
    if table.rowid_column and fold(table.rowid_column.name) in names:
        return False
    return not any(map(table.is_rowid, names))


def _parts(
    query: tree.Query, scope: RelationScope
) -> Iterator[tuple[tree.AstNode, RelationScope, bool]]:
    for part in query.children():
        select = part if isinstance(part, tree.Select) else None
        resolved = ResolvedQuery(query, scope, select)

        inner = resolved.scope
        if part is not query.with_:
            inner = inner._replace(outer=resolved)
        yield part, inner, False


def _as_query(write: tree.Write) -> tree.Query:
    """Return a query for the rows that an UPDATE or DELETE matches.

    For an INSERT, the query selects the whole target table.
    """
    target = write.target
    source = tree.Source(join=(), relation=tree.TableRef(target.name, None), alias=target.alias)
    select = tree.Select(columns=[tree.Star(None)], from_=tree.From([source]))
    if isinstance(write, tree.Insert):
        return tree.Query(None, [select], (), [], None)

    select.where = write.where
    return tree.Query(None, [select], (), write.order, write.limit)


def has_limit(query: tree.Query) -> bool:
    """Return whether LIMIT or OFFSET may leave out rows."""
    match query.limit:
        case None:
            return False
        case tree.Limit(count=tree.Unary("-", tree.Literal()), offset=None | tree.Literal(0)):
            return False
    return True


# Whether the order is ambiguous


def _can_tie(resolved: ResolvedQuery) -> bool:
    if not any(map(resolved.scope.reads_stored_rows, resolved.query.cores)):
        return False
    if resolved.is_unique(resolved.order) or resolved.determines_results(resolved.order):
        return False
    if resolved.query.operators:
        return True

    # A single relation without indexes is scanned in the same order on every node.
    single = resolved.closure(()).relations
    others = [relation for relation in resolved.relations if relation not in single]
    return len(others) > 1 or not all(relation.has_one_order for relation in others)


def _has_one_plan(resolved: ResolvedQuery, *, is_searched: bool = False) -> bool:
    """Return whether statistics cannot change the order in which a query finds its rows.

    This is true of a generated series, and of the copy in a table rebuild. `is_searched` means that
    SQLite may apply an outer query's filter or sort to this query.
    """
    for core in resolved.query.cores:
        if isinstance(core, tree.Values) or not resolved.scope.reads_stored_rows(core):
            continue

        part = resolved
        if resolved.query.operators:
            part = ResolvedQuery(tree.Query(None, [core], (), [], None), resolved.scope)
        if part.is_unique(()):
            continue
        if len(part.relations) != 1 or isinstance(part.sources[0].relation, tree.From):
            return False

        # An upsert needs `WHERE true`, which is no filter.
        is_filtered = core.where is not None and bool(names_in(core.where) - {"true"})
        is_sorted = bool(resolved.order) or not part.is_plain or has_aggregate(core)
        may_search = is_searched or is_filtered or is_sorted

        [relation] = part.relations
        inner = relation.resolved
        if inner is not None:
            # A query with LIMIT gets a tie-breaker of its own.
            if not (has_limit(inner.query) or _has_one_plan(inner, is_searched=may_search)):
                return False
        elif relation.table is not None:
            if _has_choice_of_index(core, relation.table, may_search=may_search):
                return False
    return True


def _has_choice_of_index(select: tree.Select, table: Table, *, may_search: bool) -> bool:
    """Return whether SQLite can read a SELECT's only table in several orders.

    `may_search` means that an index could serve a filter or a sort.
    """
    if may_search:
        # SQLite may look up each alternative of an OR separately, even by rowid.
        has_or = any(node.operator == "OR" for node in select.walk(tree.Binary))
        return has_or or bool(table.indexes)

    # A full scan uses a covering index if it is narrower than the table. Statistics can decide
    # between two of them.
    columns = {fold(column.name) for column in table.columns}
    used = columns & names_in(select)
    if used == columns or any(isinstance(column, tree.Star) for column in select.columns):
        return False
    if table.rowid_column or table.without_rowid:  # every index contains the key
        used -= {fold(column.name) for column in table.primary_key}

    indexed = [{fold(name or "") for name in index.columns} for index in table.indexes]
    covering = [names for names in indexed if used <= names]
    return len(covering) > 1
