"""Ask the client's SQLite in which order a query finds its rows, and therefore its tied rows.

The query is planned on an empty copy of the schema, with the leader's statistics. The answer only
chooses among unique sort orders, so a wrong answer cannot make the nodes differ.

See https://www.sqlite.org/eqp.html for the format of a plan.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.lazy_schema_copy import LazySchemaCopy
from pyrqlite._plan.binding.schema_copy import empty_copy
from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._plan.determinism.row_order.functional_dependencies import Relation, ResolvedQuery
from pyrqlite._plan.determinism.row_order.tied_queries import TiedQuery
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.planner_statistics import Statistics
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice, splice_span
from pyrqlite.types import Value

_LOOP = re.compile(r"(?:scan|search) (?:main\.)?(.+)", re.DOTALL)
_INDEX = re.compile(r" using (?:covering )?index (.+)", re.DOTALL)
# SQLite may turn EXISTS into a loop, which stops at its first row.
_EXISTS = re.compile(r"(?:scan|search) \S+ exists\b")
_UNKNOWN_VALUE = "abs(0)"  # a constant whose value the planner does not know
# Since this version, SQLite takes a bound -1, 0 or 1 for a flag that matches many rows, which can
# change the order of a join.
_SEES_BOUND_FLAGS = (3, 54)

_SEARCH = re.compile(r"search (?:main\.)?(.+) using automatic (?:partial )?covering index \((.+)\)")


class ServerPlanner(NamedTuple):
    """The state of the leader that affects its plans, apart from the schema."""

    statistics: Statistics | None = None
    sqlite_version: tuple[int, ...] | None = None


class IndexColumn(NamedTuple):
    """A column by which an index is sorted, as `PRAGMA index_xinfo` describes it."""

    name: str | None  # None for an expression
    collation: str
    is_descending: bool


class Loop(NamedTuple):
    """A loop of a query plan. It visits rows in the order of `columns`, and then of their rowids."""

    place: int  # the position of its table in FROM
    btree: str  # the folded name of the index or table that it reads
    columns: tuple[IndexColumn, ...]
    is_reversed: bool = False


# A plan's loops, outermost first. They end before the first loop that has no simple order, such as
# a multi-index OR. None means that the plan is unknown.
type ScanOrder = tuple[Loop, ...] | None


class StandaloneQuery:
    """A query that has been cut out of a write, so that it can be planned by itself."""

    def __init__(self, tied: TiedQuery, write: Statement) -> None:
        resolved = tied.resolved
        query = resolved.query
        text = write.text
        self.write = write
        self.used_columns = [] if tied.is_copy else _used_columns(resolved)
        self.alias = f"_pyrqlite_tied{query.start}"  # its table's name in the plan of the write
        self.alias_edits = alias_edits(query, self.alias) if self.used_columns else []
        self.relations = resolved.relations
        self.has_inner_order = resolved.has_inner_order
        self.is_ordered = bool(query.order)
        self.names: set[str] = set()  # the tables and views that it may read
        self._marks: list[tree.Parameter] = []  # the write's placeholders that `sql` keeps

        unknown: set[tree.AstNode] = {*resolved.outer_references()}
        self.is_correlated = bool(unknown)
        if unknown and query.limit:  # SQLite ignores the bound LIMIT of a scalar subquery
            unknown.update(query.limit.walk(tree.Parameter))

        ctes = [cte for cte, _ in filter(None, resolved.scope.ctes.values())]
        definitions = [self._excerpt(text, cte, cte.start, unknown) for cte in ctes]
        self.sql = self._excerpt(text, query, query.cores[0].start, unknown)
        if definitions:
            self.sql = f"WITH {', '.join(definitions)} {self.sql}"
        if not (query.limit or tied.is_copy):
            self.sql += " LIMIT 1"

        # Whether parameters can decide if an index applies.
        conditional = _partial_index_names(self.relations)
        self.depends_on_values = bool(conditional) or query.has(tree.Like)

        # The placeholders that may hold a flag. A partial index needs to see the real value.
        self._flags: set[tree.AstNode] = set()
        for test in query.walk(tree.Binary):
            if test.operator in ("=", "IS") and isinstance(test.right, tree.Parameter):
                if conditional.isdisjoint(names_in(test.left)):
                    self._flags.add(test.right)

    def _excerpt(
        self, text: str, node: tree.AstNode, start: int, unknown: set[tree.AstNode]
    ) -> str:
        self.names |= relations_in(node)

        edits = [Edit(value.start, value.stop, _UNKNOWN_VALUE) for value in unknown]
        for mark in node.walk(tree.Parameter):
            if mark.start >= start and mark not in unknown:
                self._marks.append(mark)
                edits.append(Edit(mark.start, mark.stop, "?"))
        return splice_span(text, start, node.stop, edits)

    def values(self, parameters: Sequence[Value], server: ServerPlanner) -> list[Value]:
        """Return the values for `sql` with which the client plans as the server does."""
        hides_flags = (server.sqlite_version or ()) < _SEES_BOUND_FLAGS

        values = []
        for mark in self._marks:
            value = parameters[mark.number - 1]
            is_hidden = hides_flags and mark in self._flags
            if is_hidden and isinstance(value, int) and abs(value) <= 1:
                value = float(value)  # no version takes this for a flag
            values.append(value)
        return values


def _partial_index_names(relations: Iterable[Relation]) -> set[str]:
    """Return the names in the conditions of these tables' partial indexes."""
    names = set()
    for table in filter(None, (relation.table for relation in relations)):
        for index in table.indexes:
            if isinstance(index.definition, tree.CreateIndex) and index.definition.where:
                names |= names_in(index.definition.where)
    return names


def scan_orders(
    queries: Sequence[StandaloneQuery],
    values: Sequence[Value],
    schema: Schema,
    server: ServerPlanner,
) -> tuple[ScanOrder, ...]:
    """Plan a write's queries with its parameters. Thread-safe."""
    idle: list[_Planner] = schema.keep(_idle_planners, server.statistics)
    try:
        planner = idle.pop()
    except IndexError:
        planner = _Planner(schema, server.statistics)

    # Without statistics, SQLite builds no automatic index for a query of one table.
    nested_steps = []
    if server.statistics and any(query.used_columns for query in queries):
        edits = [edit for query in queries for edit in query.alias_edits]
        nested_steps = planner.nested_steps(queries[0].write, edits, values)

    orders = []
    for query in queries:
        order = _automatic_order(query, nested_steps)
        if order is None:
            order = planner.scan_order(query, query.values(values, server))
        orders.append(order)

    # An interrupt skips this step, because the copy may then lack an index or its statistics.
    idle.append(planner)
    return tuple(orders)


def _automatic_order(query: StandaloneQuery, nested_steps: Sequence[str]) -> ScanOrder:
    """Return the order of the automatic index that the write's plan has for a query, if any."""
    if not query.used_columns:
        return None

    names = _sort_columns(nested_steps, query.alias, query.used_columns)
    if names is None:
        return None
    if query.is_correlated and not query.is_ordered:
        return ()  # a tie-breaker would sort all matches for each outer row
    return (Loop(0, "", tuple(IndexColumn(name, "BINARY", False) for name in names)),)


def _idle_planners(_statistics: Statistics | None) -> list[_Planner]:
    """Return an empty pool. A schema keeps one for each version of the statistics."""
    return []


class _Planner:
    """An empty copy of the schema, which belongs to one caller at a time."""

    def __init__(self, schema: Schema, statistics: Statistics | None) -> None:
        self._copy = empty_copy("UTF-8")
        self._parts = LazySchemaCopy(schema, self._copy, statistics)
        self._columns: dict[str, tuple[IndexColumn, ...]] = {}
        self._btrees: dict[int, str] = {}  # by root page

    def scan_order(self, query: StandaloneQuery, values: Sequence[Value]) -> ScanOrder:
        import apsw

        self._parts.allow_reads(query.names)
        try:
            loops = self._loops(query, values)
            if query.is_ordered:
                loops = self._with_directions(loops, query, values)
        except apsw.Error, OverflowError, UnicodeError:
            if any(fold(entry.name) in query.names for entry in self._copy.missing):
                return ()  # only the server has the module of a virtual table
            return None  # the write itself reports invalid SQL or values
        return tuple(loops)

    def nested_steps(
        self, write: Statement, edits: list[Edit], values: Sequence[Value]
    ) -> list[str]:
        """Return the folded lines of the subqueries in a write's plan, after `edits`."""
        import apsw

        root = write.tree
        self._parts.allow_reads(relations_in(root))
        if isinstance(root, tree.Write):
            self._parts.allow_writes([root.target.name.folded])
        try:
            return self._steps(splice(write.text, edits), values, is_nested=True)
        except apsw.Error, OverflowError, UnicodeError:
            return []  # its queries may still compile by themselves

    def _steps(self, sql: str, values: Sequence[Value], *, is_nested: bool = False) -> list[str]:
        """Return the folded lines of a statement's plan: the top-level ones, or all others."""
        import apsw

        sql = f"EXPLAIN QUERY PLAN {sql}"
        try:
            rows = self._copy.connection.execute(sql, values).fetchall()
        except apsw.SQLError:
            self._copy.accepts(sql)  # adds stand-ins for the server's functions and collations
            rows = self._copy.connection.execute(sql, values).fetchall()
        return [fold(str(text)) for _, parent, _, text in rows if bool(parent) == is_nested]

    def _loops(self, query: StandaloneQuery, values: Sequence[Value]) -> list[Loop]:
        steps = self._steps(query.sql, values)
        if any(step.startswith("right-join") for step in steps):
            return []  # the unmatched rows follow in a second pass

        places = {}
        for place, relation in enumerate(query.relations):
            if relation.has_sort_key:
                places[fold(relation.name)] = place

        loops = []
        for step in steps:
            if step == "multi-index or":
                break
            match = _LOOP.match(step)
            if match is None or _EXISTS.match(step):
                continue

            alias = _leading_name(match[1], places)
            if alias is None:
                if query.has_inner_order:
                    break
                continue  # it finds only one row

            place = places[alias]
            loop = self._loop(place, query.relations[place], match[1].removeprefix(alias))
            if loop is None:
                break
            loops.append(loop)
        return loops

    def _loop(self, place: int, relation: Relation, access: str) -> Loop | None:
        """Parse an `access` such as " using index by_due (due<?)", or return None."""
        table = relation.table
        if table is None:  # json_each()
            return Loop(place, "", ())
        if access.startswith(" using automatic"):
            return None

        btree: str | None = fold(table.name)
        if match := _INDEX.match(access):
            btree = _leading_name(match[1], (fold(index.name) for index in table.indexes))
        if btree is None:
            return None
        return Loop(place, btree, self._columns_of(btree, is_index=match is not None))

    def _columns_of(self, btree: str, *, is_index: bool) -> tuple[IndexColumn, ...]:
        """Return the sort columns of an index or a WITHOUT ROWID table, apart from the rowid."""
        if btree not in self._columns:
            # After its own key, an index stores the table's key, and a table stores its data.
            rows = self._copy.connection.execute(
                "SELECT name, coll, desc FROM pragma_index_xinfo(?) WHERE cid <> -1 AND (key OR ?)",
                (btree, is_index),
            )
            self._columns[btree] = tuple(map(IndexColumn._make, rows))
        return self._columns[btree]

    def _with_directions(
        self, loops: list[Loop], query: StandaloneQuery, values: Sequence[Value]
    ) -> list[Loop]:
        """Read each loop's direction from the bytecode, because the plan omits it."""
        pages = {}
        moves: dict[str, list[str]] = {}
        for row in list(self._copy.connection.execute(f"EXPLAIN {query.sql}", values)):
            opcode, cursor, page = row[1:4]
            if opcode == "OpenRead":
                pages[cursor] = page
            elif opcode in ("Next", "Prev") and cursor in pages:
                moves.setdefault(self._btree_at(pages[cursor]), []).append(opcode)

        # An inner loop or a subquery may read the same index, but the outermost loop ends last.
        directed = []
        for loop in loops:
            opcodes = moves.get(loop.btree) or ["Next"]
            directed.append(loop._replace(is_reversed=opcodes.pop() == "Prev"))
        return directed

    def _btree_at(self, page: int) -> str:
        if page not in self._btrees:
            query = "SELECT name FROM sqlite_schema WHERE rootpage = ?"
            name = self._copy.connection.execute(query, [page]).get
            self._btrees[page] = fold(name or "sqlite_schema")
        return self._btrees[page]


def _leading_name(text: str, names: Iterable[str]) -> str | None:
    """Return the name with which `text` begins. A plan does not quote names that have spaces."""
    matches = (name for name in names if text == name or text.startswith(f"{name} "))
    return max(matches, key=len, default=None)


def _used_columns(resolved: ResolvedQuery) -> list[str]:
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


def _sort_columns(steps: Iterable[str], alias: str, used: list[str]) -> list[str] | None:
    """Return the columns that order the matching rows, or None if there is no automatic index.

    With statistics, SQLite may build such an index for a subquery in a loop, although it scans the table
    for the same query by itself. Only the plan of the whole write shows this. The index is sorted by the
    columns that are compared, then by the query's other columns in table order, and then by rowid.

    `steps` are the folded lines of the subqueries in the write's plan.

    >>> step = "search job using automatic partial covering index (state=?)"
    >>> _sort_columns([step], "job", ["name", "state", "due"])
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
