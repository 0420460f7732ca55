"""Decide whether two rows can tie in a query's ORDER BY.

If they can, `tie_breaking` appends a key. Without this analysis, every write with a LIMIT would
need a rewrite or a warning. Wrongly ruling out a tie would let nodes choose different rows.

The analysis computes a closure of functional dependencies. Assume that two rows agree on the ORDER
BY terms, then apply the equalities in WHERE and ON. A unique key determines its table's whole row,
which may in turn determine another table's key. If every table's row is determined, the two rows
are the same row.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from pyrqlite._sql import tree
from pyrqlite._sql.functions import AGGREGATES
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Index, Schema, Table
from pyrqlite.errors import NotSupportedError

_NUMERIC = ("INTEGER", "REAL", "NUMERIC")
_ROWID = "\0rowid"  # no column can have this name
# The analysis recurses five calls deep for each query that reads from another.
_MAX_DEPTH = 160


class RelationScope(NamedTuple):
    """The tables, views, CTEs and outer query that are visible to a query."""

    schema: Schema
    # A CTE maps to None inside its own definition.
    ctes: Mapping[str, tuple[tree.CTE, RelationScope] | None]
    outer: ResolvedQuery | None = None
    # The CTEs that have been resolved, since many queries may read each of them.
    resolved: dict[tree.CTE, ResolvedQuery] | None = None
    # The same for views, by name. It is None outside a view.
    resolved_views: dict[str, ResolvedQuery] | None = None

    def with_tables(self, clause: tree.With | None) -> RelationScope:
        """Return the scope after a WITH clause."""
        if clause is None:
            return self

        # Each CTE is defined in the new scope, so it can refer to all the others.
        ctes = dict(self.ctes)
        scope = self._replace(ctes=ctes, resolved={})
        for table in clause.tables:
            ctes[table.name.folded] = (table, scope)
        return scope

    def inside(self, name: str, defined: RelationScope) -> RelationScope:
        """Return the scope for resolving the body of the CTE or view `name`.

        `defined` is the scope of its definition. `name` is marked as unresolvable, so that a
        recursive definition is not expanded forever.
        """
        entered = {other: None for other, cte in self.ctes.items() if cte is None}
        _check_depth(len(entered))
        return defined._replace(ctes={**defined.ctes, **entered, name: None})

    def reads_stored_rows(self, node: tree.AstNode) -> bool:
        """Return whether a node may read a table or view, whose statistics affect its plan."""
        waiting = [(node, self)]
        visited = set()
        while waiting:
            node, scope = waiting.pop()
            for table in node.walk(tree.TableRef):
                name = table.name.folded
                if name in self.schema.tables or name in self.schema.views:
                    return True

                cte = scope.ctes.get(name)
                if cte is not None and cte[0] not in visited:
                    visited.add(cte[0])
                    waiting.append(cte)
        return False


def _check_depth(depth: int) -> None:
    if depth > _MAX_DEPTH:
        raise NotSupportedError(
            f"the statement has a chain of over {_MAX_DEPTH} CTEs, views or subqueries that each "
            "read the next: store an intermediate result in a table"
        )


@dataclass(eq=False)
class Relation:
    """A FROM item."""

    name: str  # the alias or table name, as written
    table: Table | None = None
    resolved: ResolvedQuery | None = None  # set for a view, CTE or subquery
    columns: Sequence[str] | None = None  # folded; None if they are not known
    has_one_order: bool = False  # it has no index, so statistics cannot change its row order
    json_arguments: tree.Expression | None = None  # set for json_each()

    @property
    def has_sort_key(self) -> bool:
        """Whether ORDER BY can spell out the order in which SQLite reads its rows."""
        if self.table is None:
            return self.json_arguments is not None
        return self.table.kind == "table"

    def column(self, name: str) -> str | None:
        """Return a column's canonical name (shared by all rowid aliases), or None if missing."""
        table = self.table
        if table and table.is_rowid(name):
            return fold(table.rowid_column.name) if table.rowid_column else _ROWID
        if table and table.kind != "table" and name in ROWID_NAMES:
            return _ROWID
        if self.columns is None or name in self.columns:
            return name
        return None


class RelationColumn(NamedTuple):
    """A column of a FROM item."""

    relation: Relation
    name: str

    @property
    def collation(self) -> str:
        """The uppercase collation name, or an empty string if unknown."""
        table = self.relation.table
        if table is not None:
            column = table.column(self.name)
            if column is not None:
                return table.collation(column)

        resolved = self.relation.resolved
        if resolved is not None:
            value = self.definition
            if value is not None:
                return resolved.collation(value)

        return "BINARY"

    @property
    def affinity(self) -> str:
        """The column's affinity, or an empty string if it is not a table column."""
        table = self.relation.table
        if table is None:
            return ""
        column = table.column(self.name)
        return column.affinity if column else ""

    @property
    def definition(self) -> tree.Expression | None:
        """The defining expression, if this is a view, CTE or subquery column."""
        resolved = self.relation.resolved
        if resolved is None:
            return None

        names = self.relation.columns
        results = resolved.results
        if results is None or names is None or len(names) != len(results):
            return None

        _, value = results[names.index(self.name)]
        return value


@dataclass
class Closure:
    """The columns, relations and expressions on which two rows are known to agree."""

    # (column, collation under which the values are equal)
    column_refs: set[tuple[RelationColumn, str]] = field(default_factory=set)
    not_null: set[RelationColumn] = field(default_factory=set)
    # Relations that contribute the same row to both.
    relations: set[Relation] = field(default_factory=set)
    terms: set[object] = field(default_factory=set)  # the signatures of equal expressions

    def has(self, column_ref: RelationColumn, collation: str) -> bool:
        """Return whether both rows are known to have equal values in a column under `collation`."""
        return (
            column_ref.relation in self.relations
            or (column_ref, "BINARY") in self.column_refs
            or (column_ref, collation) in self.column_refs
        )


class ResolvedQuery:
    """A query with resolved names. `select` picks one SELECT of a compound (default: first)."""

    def __init__(
        self, query: tree.Query, scope: RelationScope, select: tree.Select | None = None
    ) -> None:
        self.query = query
        self.scope = scope.with_tables(query.with_)

        first = query.cores[0]
        if select is None and isinstance(first, tree.Select):
            select = first
        self.select = select

        self.sources: list[tree.Source] = []
        if select is not None and select.from_ is not None:
            self.sources = select.from_.sources
        self.relations = [_relation(source, self.scope) for source in self.sources]

        inner = [relation.resolved for relation in self.relations if relation.resolved]
        self.depth: int = max((query.depth + 1 for query in inner), default=0)
        _check_depth(self.depth)

        # The analysis of one query asks the same questions many times.
        self._column_refs: dict[tree.Expression, RelationColumn | None] = {}
        self._closures: dict[tuple[object, ...], Closure] = {}

    # Names

    def column_ref(self, expression: tree.Expression) -> RelationColumn | None:
        """Resolve an expression to a FROM column, ignoring COLLATE, or return None."""
        if expression not in self._column_refs:
            reference = _without_collation(expression)
            matches = self._candidates(reference) if isinstance(reference, tree.Reference) else []
            self._column_refs[expression] = matches[0] if len(matches) == 1 else None
        return self._column_refs[expression]

    def _candidates(self, reference: tree.Reference) -> list[RelationColumn]:
        matches = []
        for relation in self.relations:
            if reference.table is None or reference.table.folded == fold(relation.name):
                name = relation.column(reference.name.folded)
                if name:
                    matches.append(RelationColumn(relation, name))

        certain = [match for match in matches if match.relation.columns is not None]
        return certain or matches

    def _any_column_ref(self, expression: tree.Expression) -> RelationColumn | None:
        """Resolve an expression to a column of this query or an outer query, or return None."""
        column_ref = self.column_ref(expression)
        if column_ref is None and self.scope.outer is not None:
            return self.scope.outer._any_column_ref(expression)
        return column_ref

    def collation(self, expression: tree.Expression) -> str:
        """Return the collation by which an expression is sorted."""
        explicit = _explicit_collation(expression)
        if explicit:
            return explicit

        # A column keeps its collation inside parentheses, CAST and unary plus.
        while True:
            match expression:
                case tree.Parentheses([inner]) | tree.Cast(inner) | tree.Unary("+", inner):
                    expression = inner
                case _:
                    break

        column_ref = self._any_column_ref(expression)
        return column_ref.collation if column_ref else "BINARY"

    @cached_property
    def results(self) -> list[tuple[str, tree.Expression]] | None:
        """(folded name, expression) for each result column, or None if unknown."""
        if self.select is None:
            return None

        results: list[tuple[str, tree.Expression]] = []
        for column in self.select.columns:
            if isinstance(column, tree.ResultColumn):
                value = column.value
                if column.alias:
                    name = column.alias.folded
                elif isinstance(value, tree.Reference):
                    name = value.name.folded
                else:
                    name = fold(column.label)
                results.append((name, value))
                continue

            # Expand `*` or `table.*`.
            for relation in self.relations:
                if column.table is None or column.table.folded == fold(relation.name):
                    if relation.columns is None:
                        return None
                    for name in relation.columns:
                        results.append((name, reference_to(relation, name)))

        return results

    @cached_property
    def _aliases(self) -> Mapping[str, tree.Expression]:
        if self.select is None:
            return {}

        aliases: dict[str, tree.Expression] = {}
        for column in self.select.columns:
            if isinstance(column, tree.ResultColumn) and column.alias:
                aliases.setdefault(column.alias.folded, column.value)
        return aliases

    def _resolved(self, term: tree.Expression, *, is_order: bool) -> tree.Expression:
        """Resolve an ORDER BY or GROUP BY term that is a result column's number or alias."""
        match tree.unwrap(term):
            case tree.Collate(operand, collation):
                return tree.Collate(self._resolved(operand, is_order=is_order), collation)
            case tree.Literal(int(number)) if self.results and 0 < number <= len(self.results):
                _, value = self.results[number - 1]
                return value
            case tree.Reference(None, None, name) if is_order or not self.column_ref(term):
                return self._aliases.get(name.folded, term)
        return term

    @cached_property
    def order(self) -> list[tree.Expression]:
        """The resolved ORDER BY expressions."""
        return [self._resolved(term.value, is_order=True) for term in self.query.order]

    # Closure computation

    @cached_property
    def conditions(self) -> list[tuple[tree.Expression, Relation | None]]:
        """The WHERE, ON and USING conditions, as (condition, relation) pairs.

        For a LEFT JOIN condition, `relation` is the right side of the join, because the condition
        says nothing about the rows on the left. For other conditions it is None. If the query has a
        RIGHT or FULL JOIN, only WHERE is used.
        """
        conditions: list[tuple[tree.Expression, Relation | None]] = []
        if self.select is not None:
            conditions += ((term, None) for term in tree.conjuncts(self.select.where))
        if any("RIGHT" in source.join or "FULL" in source.join for source in self.sources):
            return conditions

        for source, right in zip(self.sources, self.relations, strict=True):
            joined = list(tree.conjuncts(source.on))
            if source.using:
                for name in source.using.folded:
                    left = next((other for other in self.relations if other.column(name)), right)
                    equality = tree.Binary(reference_to(left, name), "=", reference_to(right, name))
                    joined.append(equality)

            only = right if "LEFT" in source.join else None
            conditions += ((term, only) for term in joined)

        return conditions

    def requires(self, condition: tree.Expression) -> bool:
        """Return whether the query's conditions include `condition`, as written."""
        own = {self._signature(term) for term, only in self.conditions if only is None}
        return self._signature(condition) in own

    def closure(
        self, terms: Sequence[tree.Expression], not_null: Sequence[RelationColumn] = ()
    ) -> Closure:
        """Return everything that two rows agree on, given that they agree on `terms`.

        The result is cached, so it must not be modified.
        """
        key = (*terms, *not_null)
        if key not in self._closures:
            self._closures[key] = self._compute_closure(terms, not_null)
        return self._closures[key]

    def _compute_closure(
        self, terms: Sequence[tree.Expression], not_null: Sequence[RelationColumn]
    ) -> Closure:
        closure = Closure(not_null=set(not_null))
        for term in terms:
            closure.terms.add(self._signature(term))
            column_ref = self.column_ref(term)
            if column_ref is not None:
                closure.column_refs.add((column_ref, self.collation(term)))

        # Apply the conditions and keys until they add nothing.
        previous_size = -1
        while True:
            size = len(closure.column_refs) + len(closure.not_null) + len(closure.relations)
            if size == previous_size:
                return closure
            previous_size = size

            for condition, only in self.conditions:
                self._apply_condition(condition, only, closure)
            for relation in self.relations:
                if _has_key(relation, closure) or self._determines_element(relation, closure):
                    closure.relations.add(relation)

    def _determines_element(self, relation: Relation, closure: Closure) -> bool:
        """Return whether `closure` identifies one element of the document in json_each()."""
        if relation.json_arguments is None:
            return False

        keys = (RelationColumn(relation, name) for name in ("id", "key"))
        has_key = any(closure.has(key, "BINARY") for key in keys)
        return has_key and self.is_same(relation.json_arguments, closure)

    def _apply_condition(
        self, condition: tree.Expression, only: Relation | None, closure: Closure
    ) -> None:
        match condition:
            case tree.Unary("NOTNULL", value) | tree.Binary(value, "IS NOT", tree.Literal(None)):
                column_ref = self.column_ref(value)
                if only is None and column_ref is not None:
                    closure.not_null.add(column_ref)
            case tree.Unary("ISNULL", value):
                column_ref = self.column_ref(value)
                if only is None and column_ref is not None:
                    closure.column_refs.add((column_ref, "BINARY"))
            case tree.Binary(left, "=" | "IS" as operator, right):
                self._apply_equality(left, right, only, closure, allows_null=operator == "IS")
            case tree.In(left, False, tree.Parentheses([right])):
                self._apply_equality(left, right, only, closure, allows_null=False)

    def _apply_equality(
        self,
        left: tree.Expression,
        right: tree.Expression,
        only: Relation | None,
        closure: Closure,
        *,
        allows_null: bool,
    ) -> None:
        if isinstance(left, tree.Parentheses) and isinstance(right, tree.Parentheses):
            for pair in zip(left.items, right.items, strict=False):
                self._apply_equality(*pair, only, closure, allows_null=allows_null)
            return

        collation = _explicit_collation(left) or _explicit_collation(right)
        if not collation:
            deciding_side = left if self._any_column_ref(left) else right
            collation = self.collation(deciding_side)

        for subject, value in (left, right), (right, left):
            column_ref = self.column_ref(subject)
            if column_ref is None:
                if only is None and self.is_same(value, closure):
                    closure.terms.add(self._signature(subject))
                continue
            if only not in (None, column_ref.relation):
                continue

            # Equality with a numeric column does not determine a text column: the number 1 equals
            # both '1' and '01'.
            other = self._any_column_ref(value)
            if other and other.affinity in _NUMERIC and column_ref.affinity in ("TEXT", "BLOB"):
                continue

            if not allows_null:
                closure.not_null.add(column_ref)
            if self.is_same(value, closure):
                closure.column_refs.add((column_ref, collation))

    def is_same(self, value: tree.Expression, closure: Closure, collation: str = "BINARY") -> bool:
        """Return whether two rows that agree on `closure` also agree on the expression `value`.

        The expression's values are compared under `collation`.
        """
        if isinstance(value, tree.Literal | tree.Parameter):
            return True

        column_ref = self.column_ref(value)
        if column_ref is not None:
            return closure.has(column_ref, collation)

        is_term = self._signature(value) in closure.terms
        if is_term and self.collation(value) in ("BINARY", collation):
            return True
        if has_aggregate(value):
            return False

        for reference in self._free_references(value):
            column_refs = self._candidates(reference)
            if not all(closure.has(column_ref, "BINARY") for column_ref in column_refs):
                return False
            may_be_alias = reference.table is None and not column_refs
            if may_be_alias and reference.name.folded in self._aliases:
                return False
        return True

    def outer_references(self) -> list[tree.Reference]:
        """Return the query's references to the columns of outer queries."""
        free = set(self.query.walk(tree.Reference))
        for query in self.query.walk(tree.Query):
            for core in query.cores:
                if isinstance(core, tree.Select):
                    inner = ResolvedQuery(query, self.scope, core)
                    free -= {ref for ref in query.walk(tree.Reference) if inner._candidates(ref)}

        outer = []
        for reference in free:
            is_column = reference.name.folded not in self._aliases and self._any_column_ref(
                reference
            )
            if reference.table or is_column:
                outer.append(reference)
        return outer

    def _free_references(self, value: tree.Expression) -> set[tree.Reference]:
        """Return an expression's column references, except those resolved within its subqueries."""
        free = set(value.walk(tree.Reference))
        for query in value.walk(tree.Query):
            if query.select is None:
                continue

            inner = ResolvedQuery(query, self.scope)
            for reference in query.walk(tree.Reference):
                column_ref = inner.column_ref(reference)
                if column_ref and column_ref.relation.columns:
                    free.discard(reference)
        return free

    def _signature(self, value: tree.Expression) -> object:
        """Return a hashable value that is equal for different spellings of an expression."""
        parts: list[object] = []
        for node in tree.unwrap(value).walk(tree.AstNode):
            if isinstance(node, tree.Reference):
                column_ref = self.column_ref(node)
                if column_ref is not None:
                    parts.append(column_ref)
                else:
                    table = node.table.folded if node.table else None
                    parts.append((table, node.name.folded))
            elif not isinstance(node, tree.Name):
                fields = [_hashable(getattr(node, name)) for name in node.__match_args__]
                parts.append((type(node), *fields))
        return tuple(parts)

    # Uniqueness checks

    @cached_property
    def is_plain(self) -> bool:
        """Whether this is a simple SELECT without DISTINCT, GROUP BY or aggregates."""
        select = self.query.select
        if select is None or select.is_distinct or select.group:
            return False
        return not self._is_aggregated

    @cached_property
    def has_inner_order(self) -> bool:
        """Whether a window, a subquery, a view or a virtual table may decide the order of rows."""
        if self.select is not None and any(call.over for call in own_calls(self.select)):
            return True

        single = self.closure(()).relations
        return not all(relation.has_sort_key or relation in single for relation in self.relations)

    @cached_property
    def _is_aggregated(self) -> bool:
        """Whether the query aggregates all its input into a single row."""
        select = self.query.select
        if select is None or select.group:
            return False

        for part in (*select.columns, select.having):
            if part is not None and any(map(is_aggregate, own_calls(part))):
                return True
        return False

    def is_unique(
        self, terms: Sequence[tree.Expression], not_null: Sequence[RelationColumn] = ()
    ) -> bool:
        """Return whether `terms` uniquely identify a result row."""
        select = self.query.select
        if select is None:
            match self.query.cores:
                case [tree.Values([_])]:
                    return True
            operators = self.query.operators
            if not operators or operators[-1] == "UNION ALL":
                return False
            return self.determines_results(terms)

        if self._is_aggregated:
            return True

        closure = self.closure(terms, not_null)
        if self.is_plain:
            return closure.relations.issuperset(self.relations)

        # A result row is identified by the GROUP BY terms, or by the columns of SELECT DISTINCT.
        identity = [self._resolved(term, is_order=False) for term in select.group]
        if not identity:
            if self.results is None:
                return False
            identity = [value for _, value in self.results]
            if any(self.collation(term) != "BINARY" for term in identity):
                return False  # DISTINCT returns whichever of 'a' and 'A' comes first
        if not all(self.is_same(term, closure, self.collation(term)) for term in identity):
            return False

        # A term that is neither grouped nor aggregated comes from an arbitrary row in the group.
        of_group = self.closure(identity)
        for term in terms:
            is_grouped = self.is_same(term, of_group, self.collation(term))
            if not is_grouped and not any(map(is_aggregate, own_calls(term))):
                return False
        return True

    def determines_results(self, terms: Sequence[tree.Expression]) -> bool:
        """Return whether rows that tie on `terms` are also equal in every result column.

        If so, it does not matter which of the tied rows SQLite picks.
        """
        if self.results is None:
            return False

        if self.query.operators:  # the first SELECT's conditions do not apply to the others
            exact = {self._signature(term) for term in terms if self.collation(term) == "BINARY"}
            return all(self._signature(value) in exact for _, value in self.results)

        if not self.is_plain:
            selected = {self._signature(value) for _, value in self.results}
            if any(self._signature(term) not in selected for term in terms):
                return False

        closure = self.closure(terms)
        return all(self.is_same(value, closure) for _, value in self.results)


def reference_to(relation: Relation, column: str) -> tree.Reference:
    """Build a synthetic column reference, which has no position in the SQL text."""
    table = tree.Name(relation.name, fold(relation.name), "")
    name = tree.Name(column, fold(column), "")
    return tree.Reference(None, table, name)


def _relation(source: tree.Source, scope: RelationScope) -> Relation:
    alias = source.alias.text if source.alias else ""
    if isinstance(source.relation, tree.From):
        return Relation(alias)
    if isinstance(source.relation, tree.Subquery):
        resolved = ResolvedQuery(source.relation.query, scope)
        return _derived(alias or f"({source.start})", resolved, None)

    written = source.relation.name
    name = written.folded
    alias = alias or written.name.text

    if written.schema is None and name in scope.ctes:
        cte = scope.ctes[name]
        if cte is None:
            return Relation(alias)
        node, defined = cte
        known = defined.resolved
        assert known is not None  # `with_tables` has made this scope
        if node not in known:
            known[node] = ResolvedQuery(node.subquery.query, scope.inside(name, defined))
        return _derived(alias, known[node], node.columns)

    view = scope.schema.views.get(name)
    if view is not None:
        is_recursive = name in scope.ctes and scope.ctes[name] is None
        if isinstance(view.definition, tree.Unknown) or is_recursive:
            return Relation(alias)
        views = {} if scope.resolved_views is None else scope.resolved_views
        if name not in views:
            defined = RelationScope(scope.schema, {}, resolved_views=views)
            views[name] = ResolvedQuery(view.definition.query, scope.inside(name, defined))
        return _derived(alias, views[name], view.definition.columns)

    table = scope.schema.tables.get(name)
    if table is None and name == "json_each":
        return Relation(alias, has_one_order=True, json_arguments=source.relation.arguments)
    if table is None:  # a table-valued function, an internal table, or an invalid name
        return Relation(alias, has_one_order=True)
    columns = [fold(column.name) for column in table.columns] or None
    return Relation(alias, table, None, columns, has_one_order=name.startswith("sqlite_"))


def _derived(alias: str, resolved: ResolvedQuery, names: tree.NameList | None) -> Relation:
    columns = None
    if names is not None:
        columns = names.folded
    elif resolved.results:
        columns = tuple(name for name, _ in resolved.results)

    has_one_order = not resolved.scope.reads_stored_rows(resolved.query)
    return Relation(alias, None, resolved, columns, has_one_order)


def _has_key(relation: Relation, closure: Closure) -> bool:
    """Return whether two rows that agree on `closure` must come from one row of `relation`."""
    if relation.resolved is not None:
        return _determines_derived_row(relation, relation.resolved, closure)
    if relation.table is not None:
        return _determines_table_row(relation, relation.table, closure)
    return False


def _determines_derived_row(relation: Relation, resolved: ResolvedQuery, closure: Closure) -> bool:
    """Return whether the columns in `closure` identify a single row of a view, CTE or subquery."""
    match resolved.query.limit:
        case tree.Limit(count=tree.Literal(0 | 1)):
            return True

    # Translate the known columns into the expressions that define them in the inner query.
    values: dict[RelationColumn, tree.Expression] = {}
    for name in relation.columns or ():
        column_ref = RelationColumn(relation, name)
        if closure.has(column_ref, column_ref.collation):
            value = column_ref.definition
            if value is not None:
                values[column_ref] = value

    not_null = []
    for column_ref, value in values.items():
        if column_ref in closure.not_null:
            inner_ref = resolved.column_ref(value)
            if inner_ref is not None:
                not_null.append(inner_ref)

    return resolved.is_unique(list(values.values()), not_null)


def _determines_table_row(relation: Relation, table: Table, closure: Closure) -> bool:
    """Return whether the known values include the rowid, or all columns of a unique index."""
    rowid = fold(table.rowid_column.name) if table.rowid_column else _ROWID
    if any(column_ref == (relation, rowid) for column_ref, _ in closure.column_refs):
        return True

    complete = (index for index in table.unique_indexes if not index.partial)
    return any(_determines_entry(relation, table, index, closure) for index in complete)


def _determines_entry(relation: Relation, table: Table, index: Index, closure: Closure) -> bool:
    """Return whether the columns in `closure` identify a single row through a unique index.

    `closure` must include every column of the index. The columns must also be non-NULL, because a
    unique index allows duplicate NULLs.
    """
    for name, collation in zip(index.columns, index.collations, strict=True):
        column = table.column(name or "")
        if column is None:
            return False

        column_ref = RelationColumn(relation, fold(column.name))
        if not closure.has(column_ref, collation.upper()):
            return False
        if not column.not_null and column_ref not in closure.not_null:
            return False
    return True


def _without_collation(expression: tree.Expression) -> tree.Expression:
    expression = tree.unwrap(expression)
    while isinstance(expression, tree.Collate):
        expression = tree.unwrap(expression.operand)
    return expression


def _explicit_collation(expression: tree.Expression) -> str:
    first = next(expression.walk(tree.Collate), None)
    return first.collation.text.upper() if first else ""


def _hashable(value: object) -> object:
    """Reduce a node's field for a signature, which describes each child node separately."""
    if isinstance(value, tree.Name):
        return value.folded
    if isinstance(value, list):
        return len(value)
    if isinstance(value, tree.AstNode):
        return True
    return value


def own_calls(node: tree.AstNode) -> Iterator[tree.FunctionCall]:
    """Yield the function calls in a node, excluding subqueries."""
    inner = {call for query in node.walk(tree.Query) for call in query.walk(tree.FunctionCall)}
    return (call for call in node.walk(tree.FunctionCall) if call not in inner)


def has_aggregate(node: tree.AstNode) -> bool:
    """Return whether a node calls an aggregate or window function outside its subqueries."""
    return any(call.over or is_aggregate(call) for call in own_calls(node))


def is_aggregate(call: tree.FunctionCall) -> bool:
    """Return whether a call is a built-in aggregate without an OVER clause."""
    is_extreme = call.function in ("min", "max") and len(call.arguments) == 1
    return call.over is None and (is_extreme or call.function in AGGREGATES)
