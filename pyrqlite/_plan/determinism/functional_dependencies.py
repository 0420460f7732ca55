"""Decide from a query and the schema whether two of its rows can tie in its ORDER BY.

`tie_breaking` adds a key to an order in which they can. Without this analysis it would have to rewrite, or warn
of, every write with a LIMIT. A wrong "cannot tie" would let nodes choose different rows.

The method is the closure of functional dependencies. Assume that two rows agree in the terms of ORDER BY, and add
what follows from the equalities in WHERE and ON. A unique key determines the whole row of its table, which may
determine a key of the next table. If the rows of all tables are determined, the two rows are one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from pyrqlite._fork_safety import cached_property
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, words
from pyrqlite._sql.schema import ROWID_NAMES, Index, Schema, Table

_AGGREGATES = words(
    "avg count group_concat string_agg sum total median percentile percentile_cont percentile_disc "
    "json_group_array json_group_object jsonb_group_array jsonb_group_object"
)
_NUMERIC = ("INTEGER", "REAL", "NUMERIC")
_ROWID = "\0rowid"  # no column can have this name


class RelationScope(NamedTuple):
    """What the names in a query can mean."""

    schema: Schema
    # A name is None inside of its own definition.
    ctes: Mapping[str, tuple[tree.CTE, RelationScope] | None]
    outer: ResolvedQuery | None = None

    def with_tables(self, clause: tree.With | None) -> RelationScope:
        """Return the scope after a WITH clause."""
        if clause is None:
            return self
        scope = self._replace(ctes=(ctes := dict(self.ctes)))
        ctes.update((table.name.folded, (table, scope)) for table in clause.tables)
        return scope

    def inside(self, name: str, defined: RelationScope) -> RelationScope:
        """Return the scope in the definition of a common table or view. It ends any recursion."""
        entered = {each: None for each, found in self.ctes.items() if found is None}
        return defined._replace(ctes={**defined.ctes, **entered, name: None})

    def reads_stored_rows(self, node: tree.AstNode) -> bool:
        """Return whether a node may read a table or a view. If not, no statistics change its plan."""
        for table in node.walk(tree.TableRef):
            name = table.name.folded
            if name in self.schema.tables or name in self.schema.views:
                return True
            found = self.ctes.get(name)
            if found and self.inside(name, found[1]).reads_stored_rows(found[0]):
                return True
        return False


@dataclass(eq=False)
class Relation:
    """An entry of FROM."""

    name: str  # its alias, or its own name; as it was written
    table: Table | None = None
    resolved: ResolvedQuery | None = None  # of a view, common table or subquery
    columns: Sequence[str] | None = None  # folded; None if they are not known
    has_one_order: bool = False  # it has no index, so no statistics change the order of its rows

    def column(self, name: str) -> str | None:
        """Return a column's canonical name (one for all aliases of the rowid); None if it is missing."""
        table = self.table
        if table and table.is_rowid(name):
            return fold(table.rowid_column.name) if table.rowid_column else _ROWID
        if table and table.kind != "table" and name in ROWID_NAMES:
            return _ROWID
        return name if self.columns is None or name in self.columns else None


class RelationColumn(NamedTuple):
    """A column of an entry of FROM."""

    relation: Relation
    name: str

    @property
    def collation(self) -> str:
        """Its collation in upper case; empty if it is not known."""
        table, resolved = self.relation.table, self.relation.resolved
        if table and (column := table.column(self.name)):
            return table.collation(column)
        if resolved and (value := self.definition):
            return resolved.collation(value)
        return "BINARY"

    @property
    def affinity(self) -> str:
        """Its affinity; empty if it is not a column of a table."""
        column = self.relation.table and self.relation.table.column(self.name)
        return column.affinity if column else ""

    @property
    def definition(self) -> tree.Expression | None:
        """The expression of a column of a view, common table or subquery."""
        resolved, names = self.relation.resolved, self.relation.columns
        results = resolved.results if resolved else None
        if results is None or names is None or len(names) != len(results):
            return None
        return results[names.index(self.name)][1]


@dataclass
class Closure:
    """The closure so far: what two rows are known to have in common."""

    # equal by this collation
    column_refs: set[tuple[RelationColumn, str]] = field(default_factory=set)
    not_null: set[RelationColumn] = field(default_factory=set)
    relations: set[Relation] = field(default_factory=set)  # both come from one row of each of these
    terms: set[object] = field(default_factory=set)  # the signatures of equal expressions

    def has(self, column_ref: RelationColumn, collation: str) -> bool:
        """Return whether the rows have equal values in a column, by this collation."""
        return column_ref.relation in self.relations or not self.column_refs.isdisjoint(
            [(column_ref, "BINARY"), (column_ref, collation)]
        )


class ResolvedQuery:
    """A query with its names resolved, to ask about its rows. `select` is one part of it, by default the first."""

    def __init__(
        self, query: tree.Query, scope: RelationScope, select: tree.Select | None = None
    ) -> None:
        first = query.cores[0]
        self.query = query
        self.scope = scope.with_tables(query.with_)
        self.select = select or (first if isinstance(first, tree.Select) else None)
        self.sources = self.select.from_.sources if self.select and self.select.from_ else []
        self.relations = [_relation(source, self.scope) for source in self.sources]

    # Names

    def column_ref(self, expression: tree.Expression) -> RelationColumn | None:
        """Return the column of FROM that an expression is, with or without COLLATE."""
        reference = _without_collation(expression)
        found = self._candidates(reference) if isinstance(reference, tree.Reference) else []
        return found[0] if len(found) == 1 else None

    def _candidates(self, reference: tree.Reference) -> list[RelationColumn]:
        found = [
            RelationColumn(relation, name)
            for relation in self.relations
            if reference.table is None or reference.table.folded == fold(relation.name)
            if (name := relation.column(reference.name.folded))
        ]
        return [
            column_ref for column_ref in found if column_ref.relation.columns is not None
        ] or found

    def _any_column_ref(self, expression: tree.Expression) -> RelationColumn | None:
        """Return the column that an expression is, in this query or an outer one; None if it is no column."""
        outer = self.scope.outer
        return self.column_ref(expression) or (outer._any_column_ref(expression) if outer else None)

    def collation(self, expression: tree.Expression) -> str:
        """Return the collation by which an expression is sorted."""
        if explicit := _explicit_collation(expression):
            return explicit
        while isinstance(expression := tree.unwrap(expression), tree.Cast) or (
            isinstance(expression, tree.Unary) and expression.operator == "+"
        ):
            expression = expression.operand
        column_ref = self._any_column_ref(expression)
        return column_ref.collation if column_ref else "BINARY"

    @cached_property
    def results(self) -> list[tuple[str, tree.Expression]] | None:
        """The folded name and the value of each result column; None if they are not known."""
        if self.select is None:
            return None
        found: list[tuple[str, tree.Expression]] = []
        for column in self.select.columns:
            if isinstance(column, tree.ResultColumn):
                value = column.value
                name = column.alias or (value.name if isinstance(value, tree.Reference) else None)
                found.append((name.folded if name else fold(column.label), value))
                continue
            for relation in self.relations:
                if column.table is None or column.table.folded == fold(relation.name):
                    if relation.columns is None:
                        return None
                    found += ((name, reference_to(relation, name)) for name in relation.columns)
        return found

    @cached_property
    def _aliases(self) -> Mapping[str, tree.Expression]:
        columns = self.select.columns if self.select else []
        named = (each for each in reversed(columns) if isinstance(each, tree.ResultColumn))
        return {each.alias.folded: each.value for each in named if each.alias}

    def _resolved(self, term: tree.Expression, *, is_order: bool) -> tree.Expression:
        """Return a term of ORDER BY or GROUP BY, with the result column for its number or alias."""
        match tree.unwrap(term):
            case tree.Collate(operand, collation):
                return tree.Collate(self._resolved(operand, is_order=is_order), collation)
            case tree.Literal(int(number)) if 0 < number <= len(self.results or ()):
                return (self.results or [])[number - 1][1]
            case tree.Reference(None, None, name) if is_order or not self.column_ref(term):
                return self._aliases.get(name.folded, term)
        return term

    @cached_property
    def order(self) -> list[tree.Expression]:
        """The values of ORDER BY."""
        return [self._resolved(term.value, is_order=True) for term in self.query.order]

    # What rows have in common

    @cached_property
    def conditions(self) -> list[tuple[tree.Expression, Relation | None]]:
        """The conditions of WHERE, ON and USING, each with the relation to which it is limited, or None.

        The condition of a LEFT JOIN holds only for its right side. With a RIGHT or FULL JOIN, only WHERE counts.
        """
        found: list[tuple[tree.Expression, Relation | None]] = [
            (each, None) for each in tree.conjuncts(self.select.where if self.select else None)
        ]
        if not any({"RIGHT", "FULL"} & {*source.join} for source in self.sources):
            for place, source in enumerate(self.sources):
                own = self.relations[place]
                joined = [*tree.conjuncts(source.on)]
                for name in source.using.folded if source.using else ():
                    left = next((each for each in self.relations if each.column(name)), own)
                    joined.append(
                        tree.Binary(reference_to(left, name), "=", reference_to(own, name))
                    )
                found += ((each, own if "LEFT" in source.join else None) for each in joined)
        return found

    def closure(
        self, terms: Iterable[tree.Expression], not_null: Iterable[RelationColumn] = ()
    ) -> Closure:
        """Return all that two rows have in common if they agree in these terms."""
        closure = Closure(not_null={*not_null})
        for term in terms:
            closure.terms.add(self._signature(term))
            if column_ref := self.column_ref(term):
                closure.column_refs.add((column_ref, self.collation(term)))
        size = -1
        while size < (
            size := len(closure.column_refs) + len(closure.not_null) + len(closure.relations)
        ):
            for condition, only in self.conditions:
                self._learn(condition, only, closure)
            closure.relations.update(each for each in self.relations if _has_key(each, closure))
        return closure

    def _learn(self, condition: tree.Expression, only: Relation | None, closure: Closure) -> None:
        match condition:
            case tree.Unary("NOTNULL", value) | tree.Binary(value, "IS NOT", tree.Literal(None)):
                if only is None and (column_ref := self.column_ref(value)):
                    closure.not_null.add(column_ref)
            case tree.Unary("ISNULL", value):
                if only is None and (column_ref := self.column_ref(value)):
                    closure.column_refs.add((column_ref, "BINARY"))
            case tree.Binary(left, "=" | "IS" as operator, right):
                self._learn_equality(left, right, only, closure, allows_null=operator == "IS")
            case tree.In(left, False, tree.Parentheses([right])):
                self._learn_equality(left, right, only, closure, allows_null=False)

    def _learn_equality(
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
                self._learn_equality(*pair, only, closure, allows_null=allows_null)
            return
        collation = (
            _explicit_collation(left)
            or _explicit_collation(right)
            or self.collation(left if self._any_column_ref(left) else right)
        )
        for subject, value in (left, right), (right, left):
            column_ref, other = self.column_ref(subject), self._any_column_ref(value)
            if column_ref is None:
                if only is None and self.is_same(value, closure):
                    closure.terms.add(self._signature(subject))
            # The number 1 in a column equals the texts '1' and '01'.
            elif only in (None, column_ref.relation) and not (
                other and other.affinity in _NUMERIC and column_ref.affinity in ("TEXT", "BLOB")
            ):
                if not allows_null:
                    closure.not_null.add(column_ref)
                if self.is_same(value, closure):
                    closure.column_refs.add((column_ref, collation))

    def is_same(self, value: tree.Expression, closure: Closure, collation: str = "BINARY") -> bool:
        """Return whether the rows have equal values of an expression, by this collation."""
        if column_ref := self.column_ref(value):
            return closure.has(column_ref, collation)
        if self._signature(value) in closure.terms and self.collation(value) in (
            "BINARY",
            collation,
        ):
            return True
        if any(call.over or is_aggregate(call) for call in own_calls(value)):
            return False
        for reference in self._free_references(value):
            column_refs = self._candidates(reference)
            if not all(closure.has(column_ref, "BINARY") for column_ref in column_refs):
                return False
            if (
                not column_refs
                and reference.table is None
                and reference.name.folded in self._aliases
            ):
                return False
        return True

    def _free_references(self, value: tree.Expression) -> set[tree.Reference]:
        """Return the references in an expression, but for those to the tables of its subqueries."""
        found = set(value.walk(tree.Reference))
        for query in value.walk(tree.Query):
            if query.select:
                inner = ResolvedQuery(query, self.scope)
                column_refs = (
                    (each, inner.column_ref(each)) for each in query.walk(tree.Reference)
                )
                found -= {
                    each
                    for each, column_ref in column_refs
                    if column_ref and column_ref.relation.columns
                }
        return found

    def _signature(self, value: tree.Expression) -> object:
        """Return something that is equal for two spellings of an expression."""
        return tuple(
            (self.column_ref(node) or (node.table and node.table.folded, node.name.folded))
            if isinstance(node, tree.Reference)
            else (type(node), *(_plain(getattr(node, name)) for name in node.__match_args__))
            for node in tree.unwrap(value).walk(tree.AstNode)
            if not isinstance(node, tree.Name)
        )

    # Answers

    @cached_property
    def is_plain(self) -> bool:
        """Whether each of its rows is one row of FROM."""
        select = self.query.select
        return select is not None and not (
            select.is_distinct or select.group or self._is_aggregated
        )

    @cached_property
    def _is_aggregated(self) -> bool:
        """Whether it has one row of aggregates."""
        select = self.query.select
        if select is None or select.group:
            return False
        parts = filter(None, (*select.columns, select.having))
        return any(is_aggregate(call) for part in parts for call in own_calls(part))

    def is_unique(
        self, terms: Sequence[tree.Expression], not_null: Iterable[RelationColumn] = ()
    ) -> bool:
        """Return whether no two of its rows agree in these terms."""
        select = self.query.select
        if select is None:
            match self.query.cores:
                case [tree.Values([_])]:
                    return True
            return self.query.operators[-1:] not in ((), ("UNION ALL",)) and self.shows_only(terms)
        if self._is_aggregated:
            return True
        closure = self.closure(terms, not_null)
        if self.is_plain:
            return closure.relations.issuperset(self.relations)
        identity = [self._resolved(each, is_order=False) for each in select.group]
        if not identity:
            if self.results is None:
                return False
            identity = [value for _, value in self.results]
            if any(self.collation(each) != "BINARY" for each in identity):
                return False  # DISTINCT shows the first of 'a' and 'A'
        # Any other term has the value of some row of the group.
        of_group = self.closure(identity)
        return all(self.is_same(each, closure, self.collation(each)) for each in identity) and all(
            self.is_same(term, of_group, self.collation(term))
            or any(map(is_aggregate, own_calls(term)))
            for term in terms
        )

    def shows_only(self, terms: Sequence[tree.Expression]) -> bool:
        """Return whether rows that agree in these terms have equal result columns, so that a tie is harmless."""
        if self.results is None:
            return False
        if self.query.operators:  # the conditions of its first part do not hold for the others
            exact = {self._signature(each) for each in terms if self.collation(each) == "BINARY"}
            return all(self._signature(value) in exact for _, value in self.results)
        closure = self.closure(terms)
        if not self.is_plain and any(
            self._signature(term) not in {self._signature(value) for _, value in self.results}
            for term in terms
        ):
            return False
        return all(self.is_same(value, closure) for _, value in self.results)


def reference_to(relation: Relation, column: str) -> tree.Reference:
    """Return an expression for a column. It has no place in the text."""
    table, name = (tree.Name(each, fold(each), "") for each in (relation.name, column))
    return tree.Reference(None, table, name)


def _relation(source: tree.Source, scope: RelationScope) -> Relation:
    alias = source.alias.text if source.alias else None
    if isinstance(source.relation, tree.From):
        return Relation(alias or "")
    if isinstance(source.relation, tree.Subquery):
        return _derived(alias or f"({source.start})", source.relation.query, None, scope)
    written = source.relation.name
    name, alias = written.folded, alias or written.name.text
    if written.schema is None and name in scope.ctes:
        if (found := scope.ctes[name]) is None:
            return Relation(alias)
        return _derived(
            alias, found[0].subquery.query, found[0].columns, scope.inside(name, found[1])
        )
    if view := scope.schema.views.get(name):
        if isinstance(view.definition, tree.Unknown) or scope.ctes.get(name, ()) is None:
            return Relation(alias)
        scope = scope.inside(name, RelationScope(scope.schema, {}))
        return _derived(alias, view.definition.query, view.definition.columns, scope)
    table = scope.schema.tables.get(name)
    if table is None:  # a function such as json_each, a table of SQLite, or a mistake
        return Relation(alias, has_one_order=True)
    columns = [fold(each.name) for each in table.columns] or None
    return Relation(alias, table, None, columns, has_one_order=name.startswith("sqlite_"))


def _derived(
    alias: str, query: tree.Query, names: tree.NameList | None, scope: RelationScope
) -> Relation:
    resolved = ResolvedQuery(query, scope)
    columns = names.folded if names else tuple(name for name, _ in resolved.results or ()) or None
    return Relation(
        alias, None, resolved, columns, has_one_order=not scope.reads_stored_rows(query)
    )


def _has_key(relation: Relation, closure: Closure) -> bool:
    """Return whether the known values determine one row of a relation."""
    if relation.resolved is not None:
        return _determines_derived_row(relation, relation.resolved, closure)
    return relation.table is not None and _determines_table_row(relation, relation.table, closure)


def _determines_derived_row(relation: Relation, resolved: ResolvedQuery, closure: Closure) -> bool:
    """Return whether a view, CTE or subquery has at most one row with the known values."""
    match resolved.query.limit and resolved.query.limit.count:
        case tree.Literal(0 | 1):
            return True
    column_refs = (RelationColumn(relation, name) for name in relation.columns or ())
    values = {
        c: value for c in column_refs if closure.has(c, c.collation) and (value := c.definition)
    }
    inner = (
        resolved.column_ref(value)
        for column_ref, value in values.items()
        if column_ref in closure.not_null
    )
    return resolved.is_unique([*values.values()], filter(None, inner))


def _determines_table_row(relation: Relation, table: Table, closure: Closure) -> bool:
    """Return whether the known values include the rowid, or all columns of a unique index."""
    rowid = fold(table.rowid_column.name) if table.rowid_column else _ROWID
    if any(column_ref == (relation, rowid) for column_ref, _ in closure.column_refs):
        return True
    complete = (index for index in table.unique_indexes if not index.partial)
    return any(_determines_entry(relation, table, index, closure) for index in complete)


def _determines_entry(relation: Relation, table: Table, index: Index, closure: Closure) -> bool:
    """Return whether each column of a unique index is known, and not NULL, which may occur many times."""
    return all(
        (column := table.column(name or "")) is not None
        and closure.has(
            column_ref := RelationColumn(relation, fold(column.name)), collation.upper()
        )
        and (column.not_null or column_ref in closure.not_null)
        for name, collation in zip(index.columns, index.collations, strict=True)
    )


def _without_collation(expression: tree.Expression) -> tree.Expression:
    while isinstance(expression := tree.unwrap(expression), tree.Collate):
        expression = expression.operand
    return expression


def _explicit_collation(expression: tree.Expression) -> str:
    return next((each.collation.text.upper() for each in expression.walk(tree.Collate)), "")


def _plain(value: object) -> object:
    """Return a field of a node for a signature, without the nodes in it."""
    if isinstance(value, tree.Name):
        return value.folded
    return len(value) if isinstance(value, list) else isinstance(value, tree.AstNode) or value


def own_calls(node: tree.AstNode) -> Iterator[tree.FunctionCall]:
    """Yield the calls in a node, without those in subqueries."""
    inner = {call for query in node.walk(tree.Query) for call in query.walk(tree.FunctionCall)}
    return (call for call in node.walk(tree.FunctionCall) if call not in inner)


def is_aggregate(call: tree.FunctionCall) -> bool:
    """Return whether it is one of SQLite's aggregates, without a window."""
    is_extreme = call.function in ("min", "max") and len(call.arguments) == 1
    return call.over is None and (is_extreme or call.function in _AGGREGATES)
