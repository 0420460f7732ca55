"""Find what WHERE and ON say about the rows of a table: `column = value`, and `column IN (value, ...)`.

Each such condition is an `EqualityTerm`. Terms tell which rows the sandbox has to fetch, which
part of a table goes into
a read set, and whether a query is a lookup by key. Without them, each statement would depend on whole tables.

No statement is refused here. A condition that is not understood gives no term, and neither does a name that
cannot be resolved with certainty. That leaves too many rows, and never too few.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import Operand, operand_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Column, Schema, Table


@dataclass(eq=False)
class ScopeEntry:
    """An entry of FROM. With neither `table` nor `constants`, its columns are not known."""

    alias: str  # folded
    table: Table | None = None
    constants: Mapping[str, Operand] | None = None  # for (SELECT ? AS x)
    is_trigger_row: bool = False  # NEW or OLD
    terms: list[EqualityTerm] = field(
        default_factory=list
    )  # each row that takes part meets them all


class ResolvedColumn(NamedTuple):
    """A column of an entry of FROM."""

    entry: ScopeEntry
    table: Table
    column: Column


class EqualityTerm(NamedTuple):
    """A condition that a column equals one of some expressions. NULL never satisfies it."""

    column: Column
    expressions: Sequence[tree.Expression]
    operands: Sequence[Operand] | None  # the expressions, if the driver knows all their values
    partner: ResolvedColumn | None  # the only expression, if it is a column
    is_on_left: bool  # of two columns, the left one gives the collation

    @property
    def name(self) -> str:
        """The folded name of its column."""
        return fold(self.column.name)

    @property
    def is_constant(self) -> bool:
        """Whether it compares the column with a single literal or parameter."""
        return len(self.expressions) == 1 and (
            self.operands is not None or isinstance(self.expressions[0], tree.Literal)
        )


class Scope(NamedTuple):
    """What the names in one SELECT or write can mean."""

    sources: Sequence[ScopeEntry]
    outer: Scope | None = None
    aliases: frozenset[str] = frozenset()  # of result columns

    def resolve(self, expression: tree.Expression) -> ResolvedColumn | Operand | None:
        """Return the column or the value that an expression is; None if that is not certain."""
        reference = tree.unwrap(expression)
        if not isinstance(reference, tree.Reference):
            return operand_of(reference)
        name, owner = reference.name.folded, reference.table
        if owner is None:
            sources = [each for each in self.sources if not each.is_trigger_row]
        else:
            sources = [each for each in self.sources if each.alias == owner.folded]
        for source in sources:
            if source.constants and name in source.constants:
                return source.constants[name]
            if source.table and (column := source.table.column(name)):
                return ResolvedColumn(source, source.table, column)
        if name in ROWID_NAMES and len(sources) == 1 and (table := sources[0].table):
            return (
                ResolvedColumn(sources[0], table, table.rowid_column)
                if table.rowid_column
                else None
            )
        may_be_here = name in (*self.aliases, *ROWID_NAMES) or any(
            not each.table for each in sources
        )
        return None if self.outer is None or may_be_here else self.outer.resolve(reference)

    def add_terms(self, condition: tree.Expression | None, limited: Sequence[ScopeEntry]) -> None:
        """Append the terms of a condition to the entries of FROM that they concern, if among `limited`."""
        for subject, expressions, is_on_left in _equalities(condition):
            column_ref = self.resolve(subject)
            if not isinstance(column_ref, ResolvedColumn) or column_ref.entry not in limited:
                continue
            values = [*map(self.resolve, expressions)]
            known = [each for each in values if isinstance(each, Operand)]
            operands = known if len(known) == len(values) else None
            partner = (
                values[0] if len(values) == 1 and isinstance(values[0], ResolvedColumn) else None
            )
            column_ref.entry.terms.append(
                EqualityTerm(column_ref.column, expressions, operands, partner, is_on_left)
            )


def _equalities(
    condition: tree.Expression | None,
) -> Iterator[tuple[tree.Expression, Sequence[tree.Expression], bool]]:
    """Yield `(subject, candidates, subject is on the left)` for each `=` and IN that a condition requires."""
    for part in tree.conjuncts(condition):
        match part:
            case tree.Binary(left, "=", right):
                yield left, [right], True
                yield right, [left], False
            case tree.In(operand, False, tree.Parentheses(items)):
                yield operand, items, True


def without_parentheses(join: tree.From | None) -> list[tree.Source]:
    """Return the entries of a FROM clause, without the parentheses that mean nothing to SQLite.

    Those are the ones around the first entries, unless they have an alias, and the ones around a single table.
    """
    entries: list[tree.Source] = []
    for entry in join.sources if join else ():
        if not isinstance(entry.relation, tree.From):
            entries.append(entry)
            continue
        inner = without_parentheses(entry.relation)
        if not (entries or entry.alias):
            entries += inner
        elif len(inner) == 1 and inner[0].alias is None:
            entries.append(replace(entry, relation=inner[0].relation))
        else:
            entries.append(replace(entry, relation=tree.From(inner)))
    return entries


def with_inner(entries: Iterable[tree.Source]) -> Iterator[tree.Source]:
    """Yield entries of FROM, and after a join in parentheses those inside it."""
    for entry in entries:
        yield entry
        if isinstance(entry.relation, tree.From):
            yield from with_inner(entry.relation.sources)


def scope_of_select(
    select: tree.Select,
    entries: Sequence[tree.Source],
    sources: Mapping[tree.Source, ScopeEntry],
    outer: Scope | None = None,
) -> Scope:
    """Return the scope of a SELECT, and add the terms of its WHERE and ON clauses to the `sources`.

    `entries` are those of its FROM. `sources` must have a `ScopeEntry` for each item of `with_inner(entries)`.
    With USING, or a NATURAL, RIGHT or FULL join, no terms are added, and the scope resolves no column.
    """
    if any(each.using or {"RIGHT", "FULL", "NATURAL"} & {*each.join} for each in sources):
        return Scope([ScopeEntry("")])
    if any(
        isinstance(each.relation, tree.From) and len(each.relation.sources) == 1 for each in sources
    ):
        return Scope([ScopeEntry("")])  # a table with two aliases
    columns = (each for each in select.columns if isinstance(each, tree.ResultColumn))
    aliases = frozenset(each.alias.folded for each in columns if each.alias)
    scope = Scope([*sources.values()], outer, aliases)
    scope.add_terms(select.where, scope.sources)
    _add_terms_of_joins(scope, entries, sources)
    return scope


def _add_terms_of_joins(
    scope: Scope, entries: Sequence[tree.Source], sources: Mapping[tree.Source, ScopeEntry]
) -> None:
    for entry in entries:
        own = [sources[each] for each in with_inner([entry])]
        # The ON of a LEFT JOIN removes no rows of the tables before it.
        scope.add_terms(entry.on, own if "LEFT" in entry.join else scope.sources)
        if isinstance(entry.relation, tree.From):  # it does not see the tables beside it
            _add_terms_of_joins(Scope(own), entry.relation.sources, sources)


def own_entries(node: tree.AstNode, schema: Schema) -> list[ScopeEntry]:
    """Return the FROM of a single SELECT, or the target of an UPDATE or DELETE, with their terms; else [].

    Subqueries and views are not followed.
    """
    match node:
        case tree.Query(with_=None, select=tree.Select(from_=tree.From(entries)) as select):
            sources = [_entry(each.relation, each.alias, schema) for each in entries]
            unknown = {each: ScopeEntry("") for each in with_inner(entries)}
            scope_of_select(select, entries, unknown | dict(zip(entries, sources, strict=True)))
            return sources
        case tree.Update(target=target) | tree.Delete(target=target):
            sources = [_entry(target, target.alias, schema)]
            others = [ScopeEntry("")] if isinstance(node, tree.Update) and node.from_ else []
            Scope([*sources, *others]).add_terms(node.where, sources)
            return sources
    return []


def _entry(relation: tree.AstNode, alias: tree.Name | None, schema: Schema) -> ScopeEntry:
    if isinstance(relation, tree.TableRef | tree.Target):
        return ScopeEntry((alias or relation.name).folded, schema.tables.get(relation.name.folded))
    return ScopeEntry(alias.folded if alias else "")


def is_found_by_key(node: tree.AstNode, schema: Schema, *, needs_constants: bool = False) -> bool:
    """Return whether a statement has one table, and compares each column of a key with one expression.

    Only with `needs_constants` is it certain that it finds at most one row.
    """
    match own_entries(node, schema):
        case [ScopeEntry(table=Table() as table, terms=terms)]:
            found = {
                each.column
                for each in terms
                if (each.is_constant if needs_constants else len(each.expressions) == 1)
            }
            return any(map(found.issuperset, table.keys))
    return False


def operands_of(terms: Iterable[EqualityTerm]) -> dict[str, Sequence[Operand]]:
    """Return the values that some terms allow, by the folded names of their columns."""
    return {each.name: each.operands for each in terms if each.operands is not None}


def compare_unconverted(column: Column, other: Column) -> bool:
    """Return whether SQLite compares two columns without turning a text into a number, or back."""
    affinities = {column.affinity, other.affinity}
    # In a STRICT table, ANY has no affinity in spite of its name.
    has_any = "any" in (fold(column.declared_type), fold(other.declared_type))
    return not has_any and (len(affinities) == 1 or affinities.isdisjoint(("TEXT", "BLOB")))


def compare_like_parameter(table: Table, column: Column, other_table: Table, other: Column) -> bool:
    """Return whether comparing two columns is the same as comparing one with the other's value as a parameter.

    Only then can a join be followed by looking up values. A different collation or affinity may match other
    rows.
    """
    is_same_collation = table.collation(column) == other_table.collation(other)
    return is_same_collation and compare_unconverted(column, other)
