"""Determine which cluster rows to fetch for a statement that must run in the client.

Missing rows would produce a wrong result, but whole tables may be too large. The server therefore
filters by the conditions it can evaluate, and follows joins with subqueries. Each table filter is a
`Predicate`.

All rows are fetched in one query, so they come from a consistent snapshot. Like any other read, the
fetch sees the transaction's own writes and is validated at commit.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from pyrqlite._client_objects.name_resolution import TEMP, Placement
from pyrqlite._plan.binding.column_values import Operand
from pyrqlite._plan.binding.where_terms import (
    ResolvedColumn,
    Scope,
    ScopeEntry,
    compare_like_parameter,
)
from pyrqlite._plan.conflicts.predicate import Predicate, TableLayout, layouts_of
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._plan.sandboxing.first_rows import is_row_local
from pyrqlite._plan.sandboxing.scans import Link, Scan, Scans
from pyrqlite._plan.sandboxing.supported_sql import check_supported
from pyrqlite._plan.stable_column_names import add_value
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import DATE_FUNCTIONS
from pyrqlite.types import Value

_MAX_LISTED = 1000  # longer value lists are sent as a single JSON array
_MAX_VALUES = 200_000


def query_predicates(
    statement: Statement,
    values: list[Value],
    schema: Schema,
    placement: Placement,
    *,
    client_names: frozenset[str] | None,
) -> dict[Predicate, TableLayout]:
    """Return predicates that cover all cluster rows that a statement may read.

    Args:
        statement: Must use numbered placeholders and must not write to the cluster.
        values: The statement's parameters. The predicates' parameters are appended to this list.
        client_names: Functions and collations that the server cannot evaluate. Pass None to fetch
            whole tables.

    Raises:
        NeedsServer: The statement cannot run in the sandbox.
    """
    scans = _scans(statement, values, schema, placement, client_names or frozenset())
    if client_names is None:
        scans = [Scan(scan.layout) for scan in scans]

    def among(term: Sequence[Operand] | Link) -> str | None:
        if not isinstance(term, Link):
            return ",".join(add_value(values, operand.value(values)) for operand in term)
        if isinstance(term.scan, _PrivateScan):
            return term.scan.listed(term.column, placement, values)
        return f"SELECT {quote_name(term.column)} FROM {predicate(term.scan).source}"

    @cache
    def predicate(scan: Scan) -> Predicate:
        if scan.condition:  # already includes the equality terms
            return Predicate(scan.layout.name, condition=scan.condition)

        conditions = []
        for name, term in scan.terms.items():
            sql = among(term)
            if sql is not None:
                conditions.append(f"{quote_name(name)} IN ({sql})")

        condition = join_terms(" AND ", conditions)
        if conditions:
            condition = f"WHERE {condition}"
        return Predicate(scan.layout.name, condition=condition)

    predicates = {predicate(scan): scan.layout for scan in scans}

    # If a whole table is fetched, its other predicates are redundant.
    return {
        candidate: layout
        for candidate, layout in predicates.items()
        if not candidate.condition or Predicate(candidate.table) not in predicates
    }


def is_fetched_by_keys(
    statement: Statement, values: Sequence[Value], schema: Schema, placement: Placement
) -> bool:
    """Return whether the statement looks up all its cluster rows by unique key."""
    try:
        scans = _scans(statement, list(values), schema, placement, frozenset())
        return all(scan.key for scan in scans)
    except NeedsServer:
        return False


def uses_time_zone(node: tree.AstNode, values: Sequence[Value]) -> bool:
    """Return whether the result may depend on the time zone, which can differ on the server."""
    constants = [literal.value for literal in node.walk(tree.Literal)]
    constants += (values[parameter.number - 1] for parameter in node.walk(tree.Parameter))

    if operations_in(node).isdisjoint(DATE_FUNCTIONS):
        return False
    return any(
        isinstance(value, str) and value.lower() in ("localtime", "utc") for value in constants
    )


def _scans(
    statement: Statement,
    values: list[Value],
    schema: Schema,
    placement: Placement,
    client_names: frozenset[str],
) -> list[Scan]:
    """Return the statement's scans of cluster tables. Raise NeedsServer if analysis fails."""

    class QueryScans(_QueryScans):
        names = client_names
        parameters = values
        places = placement

    try:
        layouts = layouts_of(schema)
        scans = QueryScans(statement.tree, statement.text, schema, layouts.__getitem__).all
    except RecursionError:
        raise NeedsServer("the subqueries are nested too deeply") from None
    return [scan for scan in scans if not isinstance(scan, _PrivateScan)]


@dataclass(eq=False)
class _PrivateScan(Scan):
    """A scan of a private table. It fetches nothing, but supplies join keys for cluster tables."""

    database: str = ""

    def listed(self, column: str, placement: Placement, values: list[Value]) -> str | None:
        """Return a column's values as the SQL inside `IN (...)`, or None if there are too many."""
        distinct = placement.objects.distinct(
            self.database, self.layout.name, column, _MAX_VALUES + 1
        )
        if len(distinct) <= _MAX_LISTED:
            return ",".join(add_value(values, value) for value in distinct)

        is_exact = all(
            type(value) is int or (type(value) is str and value.isprintable()) for value in distinct
        )
        if len(distinct) > _MAX_VALUES or not is_exact:
            return None

        placeholder = add_value(values, json.dumps(distinct))
        return f"SELECT value FROM temp.json_each({placeholder})"


class _QueryScans(Scans):
    """Finds the cluster table scans of a statement that runs in the sandbox.

    Unlike the base class, it allows for private tables and functions that the server lacks.
    """

    names: frozenset[str]
    parameters: list[Value]
    places: Placement

    def _change(self, write: tree.Update | tree.Delete, outer: Scope | None) -> None:
        """Analyze an UPDATE or DELETE on a private table as the equivalent SELECT."""
        from_ = write.from_ if isinstance(write, tree.Update) else None
        alias = write.target.alias or write.target.name
        target = self._private_entry(write.target, alias.folded)
        scope = Scope([target, ScopeEntry("")] if from_ else [target])

        if from_ is not None:
            self._select(tree.Select(from_=from_), None)
        self._join([target])

        for node in write.children():
            if node is not from_:
                self._visit(node, scope)

    def _source(self, relation: Any, alias: tree.Name | None) -> ScopeEntry:
        if isinstance(relation, tree.TableRef):
            if relation in self.places.private or relation in self.places.catalogs:
                return self._private_entry(relation, (alias or relation.name).folded)
        return super()._source(relation, alias)

    def _private_entry(self, relation: tree.TableRef | tree.Target, alias: str) -> ScopeEntry:
        name = relation.name.folded
        database = self.places.private.get(relation)

        if database == TEMP and name in self.places.views:
            view = self.places.views[name]
            view_scans = type(self)(view.definition, view.sql, self._schema, self._layout)
            self.all += view_scans.all
        elif database and name not in self._cte_names:
            table = self.places.objects.table(database, name)
            if table is not None:
                with suppress(NeedsServer):
                    scan = _PrivateScan(TableLayout(table), database=database)
                    return self._entry(alias, scan)

        return ScopeEntry(alias)

    def _join(self, sources: Sequence[ScopeEntry]) -> None:
        """Add the scans for a join, placing the private tables first.

        The client already has their rows, so they can supply join keys for the cluster tables.
        """
        private = [entry for entry in sources if isinstance(self._scan_of.get(entry), _PrivateScan)]
        self.all += [self._scan_of[entry] for entry in private]
        super()._join([entry for entry in sources if entry not in private])

    def _in_private(
        self, condition: tree.Expression, source: ScopeEntry, scope: Scope
    ) -> str | None:
        """Convert `x IN (SELECT y FROM private_table ...)` to a server-side IN list, if possible.

        The list ignores the subquery's filters, so it may match extra rows.
        """
        match condition:
            case tree.In(
                operand,
                False,
                tree.Subquery(tree.Query(with_=None, select=tree.Select() as select)),
            ):
                outer = scope.resolve(operand)
            case _:
                return None
        if not isinstance(outer, ResolvedColumn) or outer.entry is not source:
            return None

        # The subquery must select one column of one private table.
        match select:
            case tree.Select(
                columns=[tree.ResultColumn(value)],
                from_=tree.From([tree.Source(relation=tree.TableRef() as table, alias=alias)]),
            ) if table in self.places.private and table.name.folded not in self.places.views:
                entry = self._private_entry(table, (alias or table.name).folded)
            case _:
                return None

        inner = Scope([entry]).resolve(value)
        inner_scan = self._scan_of.get(entry)
        if not isinstance(inner, ResolvedColumn) or not isinstance(inner_scan, _PrivateScan):
            return None
        if not compare_like_parameter(outer.table, outer.column, inner.table, inner.column):
            return None

        outer_scan = self._scan_of.get(source)
        if outer_scan is not None:
            link = Link(inner_scan, fold(inner.column.name))
            outer_scan.terms.setdefault(fold(outer.column.name), link)

        listed = inner_scan.listed(inner.column.name, self.places, self.parameters)
        if listed is None:
            return None
        return f"{quote_name(outer.column.name)} IN ({listed})"

    def _check(self, node: tree.AstNode) -> None:
        if isinstance(node, tree.Unknown):
            raise NeedsServer("the driver cannot parse the statement")

    def _check_rowids(self, node: tree.AstNode, fired_on: Table | None) -> None:
        """Do nothing. Fetched rows keep their server rowids, so the statement may use them."""

    def _add_condition(
        self, source: ScopeEntry, where: tree.Expression | None, scope: Scope
    ) -> None:
        """Push down the WHERE terms that the server can evaluate."""
        conjuncts = list(tree.conjuncts(where))
        for_server = [part for part in conjuncts if self._is_for_server(part, scope)]
        parts = [f"({self._text[part.start : part.stop]})" for part in for_server]
        for part in conjuncts:
            if in_list := self._in_private(part, source, scope):
                parts.append(in_list)

        scan = self._scan_of.get(source)
        if parts and scan is not None:
            scan.condition = f"AS {quote_name(source.alias)} WHERE {join_terms(' AND ', parts)}"

    def _is_for_server(self, condition: tree.Expression, scope: Scope) -> bool:
        try:
            check_supported(condition, self._schema)
        except NeedsServer:
            return False

        return (
            self.names.isdisjoint(operations_in(condition))
            and not uses_time_zone(condition, self.parameters)
            and is_row_local(condition, scope.sources[0], scope, allow_rowid=True)
        )
