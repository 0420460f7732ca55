"""The covers with all rows that a query can touch, for one fetch. It is pure.

The scans are those of a transaction's sandbox. Here the server also follows their links, by subqueries. So the
rows are of one moment, and the fetch is an ordinary read: it sees own writes, and a commit validates it.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._plan.alike import check_alike
from pyrqlite._plan.clauses import has_subquery
from pyrqlite._plan.covers import Cover, Layout, NeedsServer, layouts_of
from pyrqlite._plan.overrides import operations_in
from pyrqlite._plan.rewrite import add_value
from pyrqlite._plan.scans import Link, Scan, Scans
from pyrqlite._plan.terms import Scope, ScopeEntry
from pyrqlite._sql import tree
from pyrqlite._sql.functions import DATE_FUNCTIONS
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite.types import Value


def query_covers(
    query: Statement, values: list[Value], schema: Schema, *, local_names: frozenset[str] | None
) -> dict[Cover, Layout]:
    """Return the covers of a query with numbered placeholders, and add their values to its own.

    The server evaluates no condition with one of the `local_names`; with None, none at all. Raises NeedsServer.
    """

    class QueryScans(_QueryScans):
        names, given = local_names or frozenset(), values

    try:
        scans = QueryScans(query.tree, query.text, schema, layouts_of(schema).__getitem__).all
    except RecursionError:
        raise NeedsServer("its queries are nested too deeply") from None
    if local_names is None:
        scans = [Scan(scan.layout) for scan in scans]

    def cover(scan: Scan) -> Cover:
        if scan.condition:  # it has the terms too
            return Cover(scan.layout.name, condition=scan.condition)
        conditions = []
        for name, term in scan.terms.items():
            if isinstance(term, Link):
                among = f"SELECT {quote_name(term.column)} FROM {cover(term.scan).source}"
            else:
                among = ",".join(add_value(values, each.value(values)) for each in term)
            conditions.append(f"{quote_name(name)} IN ({among})")
        head = "WHERE " if conditions else ""
        return Cover(scan.layout.name, condition=head + " AND ".join(conditions))

    covers = {cover(scan): scan.layout for scan in scans}
    return {
        each: layout
        for each, layout in covers.items()
        if not each.condition or Cover(each.table) not in covers
    }


class _QueryScans(Scans):
    """The scans of a query that only the client can run, so that it need not run alike on the server."""

    names: frozenset[str]
    given: Sequence[Value]

    def _check(self, node: tree.Node) -> None:
        if isinstance(node, tree.Unknown):
            raise NeedsServer("the driver cannot read its syntax")

    def _check_rowids(self, node: tree.Node, fired_on: Table | None) -> None:
        """Allow them: all rows come with those of the server."""

    def _add_condition(
        self, source: ScopeEntry, where: tree.Expression | None, scope: Scope
    ) -> None:
        """Let the server apply those parts of WHERE that it understands."""
        parts = [
            f"({self._text[part.start : part.stop]})"
            for part in tree.conjuncts(where)
            if self._is_for_server(part, scope)
        ]
        if parts and (scan := self._scan_of.get(source)) is not None:
            scan.condition = f"AS {quote_name(source.alias)} WHERE {' AND '.join(parts)}"

    def _is_for_server(self, condition: tree.Expression, scope: Scope) -> bool:
        try:
            check_alike(condition)
        except NeedsServer:
            return False
        constants = [each.value for each in condition.walk(tree.Literal)]
        constants += (self.given[each.number - 1] for each in condition.walk(tree.Parameter))
        operations = operations_in(condition)
        uses_time_zone = not operations.isdisjoint(DATE_FUNCTIONS) and any(
            isinstance(each, str) and each.lower() in ("localtime", "utc") for each in constants
        )
        return (
            self.names.isdisjoint(operations)
            and not uses_time_zone  # the server may have another one
            and not has_subquery(condition)
            and all(_is_of_table(each, scope) for each in condition.walk(tree.Reference))
        )


def _is_of_table(reference: tree.Reference, scope: Scope) -> bool:
    """Return whether a name is a column or the rowid of the only table, and not the alias of a result."""
    name, table = reference.name.folded, scope.sources[0].table
    is_rowid = table is not None and table.is_rowid(name) and name not in scope.aliases
    return is_rowid or scope.resolve(reference) is not None
