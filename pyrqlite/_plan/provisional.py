"""Find the columns that have their final values only after the commit, and the statements that use them.

The commit runs all triggers again. If one stores a clock or a random number, the value that the transaction had
until then is *provisional*.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from pyrqlite._plan.cascades import fired_triggers, writes_of
from pyrqlite._plan.clauses import names_in
from pyrqlite._plan.determinism.defaults import omitted_defaults
from pyrqlite._plan.footprint import read_columns
from pyrqlite._plan.ordinary import with_views
from pyrqlite._sql import tree
from pyrqlite._sql.functions import Source, sources_of
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table, Trigger
from pyrqlite._sql.statement import Statement

# A table and its column, both folded.
ColumnName = tuple[str, str]


def stored_columns(
    write: tree.Write, schema: Schema, earlier: frozenset[ColumnName], reads_clock: bool
) -> dict[ColumnName, bool]:
    """Return the columns into which a write may put provisional values, also by a copy of `earlier` ones.

    The flag of each is true if only the rows that the write itself finds get them.
    """
    triggers = fired_triggers(write, schema)
    steps: list[tuple[tree.Write, Trigger | None]] = [(write, None)]
    steps += [(step, each) for each in triggers for step in writes_of(each)]
    target = write.target.name.folded
    stays_in_rows = all(
        _keeps_to_row(step, trigger, schema)
        for step, trigger in steps
        if step.target.name.folded == target
    )
    found: set[ColumnName] = set()
    while True:
        count = len(found)
        for step, trigger in steps:
            found |= {*_stored_by(step, trigger, schema, earlier | found, reads_clock)}
        if len(found) == count:
            break
    rekeyed = {step.target.name.folded for step, _ in steps if _sets_key(step, schema)}
    moved = {each: False for each in found | earlier if each[0] in rekeyed}
    return {each: stays_in_rows and each[0] == target for each in found} | moved


def _stored_by(
    step: tree.Write,
    trigger: Trigger | None,
    schema: Schema,
    known: Set[ColumnName],
    reads_clock: bool,
) -> Iterator[ColumnName]:
    name = step.target.name.folded
    if (table := schema.table(name)) is None:
        return
    scope = with_views([trigger.definition if trigger else step], schema)
    tables = set[str]().union(*map(names_in, scope))
    copied = {column for owner, column in known if owner in tables}
    # Subqueries and views may give them other names. The innermost come first.
    for result in reversed([each for node in scope for each in node.walk(tree.ResultColumn)]):
        if result.alias and names_in(result.value) & copied:
            copied.add(result.alias.folded)
    # In the program's own statement the driver has replaced all clocks.
    varies = Source.CLOCK | Source.RANDOM if trigger and reads_clock else Source.NONE
    for column, value in _values(step, table):
        if value is None:  # a star: columns of the same name get the values, or else any
            is_provisional = column in copied or not all(map(table.column, copied))
        else:
            is_provisional = bool(sources_of(value) & varies or names_in(value) & copied)
        if is_provisional:
            yield name, column


def _values(step: tree.Write, table: Table) -> Iterator[tuple[str, tree.Node | None]]:
    """Yield the columns that a write sets, each with its expression; with None if a star hides that."""
    for assignment in step.walk(tree.Assignment):
        yield from ((name.folded, assignment.value) for name in assignment.columns)
    for column in table.definition.walk(tree.ColumnDefinition):
        yield from ((column.name.folded, each) for each in column.walk(tree.Generated))
    if not isinstance(step, tree.Insert):
        return
    yield from ((fold(each.name), each.default) for each in omitted_defaults(step, table))
    names = step.columns.folded if step.columns else [fold(each.name) for each in table.insertable]
    for core in step.source.cores if isinstance(step.source, tree.Query) else ():
        if isinstance(core, tree.Values):
            yield from (pair for row in core.rows for pair in zip(names, row.items, strict=False))
        elif any(isinstance(each, tree.Star) for each in core.columns):
            yield from dict.fromkeys(names).items()
        else:
            yield from zip(names, core.columns, strict=False)


def _sets_key(step: tree.Write, schema: Schema) -> bool:
    table = schema.table(step.target.name.folded)
    return table is not None and any(
        table.column(name.folded) in table.primary_key or table.is_rowid(name.folded)
        for assignment in step.walk(tree.Assignment)
        for name in assignment.columns
    )


def _keeps_to_row(step: tree.Write, trigger: Trigger | None, schema: Schema) -> bool:
    """Return whether a step is the program's UPDATE, or one like `WHERE id = new.id` of the trigger's own row."""
    table = schema.table(step.target.name.folded)
    if table is None or not isinstance(step, tree.Update):
        return False
    if trigger is None:
        return True
    same = set()
    for condition in tree.conjuncts(step.where):
        match condition:
            case tree.Binary(
                tree.Reference(table=None, name=left),
                "=",
                tree.Reference(table=tree.Name(folded="new" | "old"), name=right),
            ) if left.folded == right.folded:
                same.add(left.folded)
    key = {fold(column.name) for column in table.primary_key}
    is_by_key = any(map(table.is_rowid, same)) or bool(key and key <= same)
    return is_by_key and trigger in table.triggers


class Use(NamedTuple):
    """A column that the result of a statement may depend on."""

    column: ColumnName
    # The program wants this very value. Else it comes with the whole row, or it sorts or limits the rows.
    is_explicit: bool


def uses_of(statement: Statement, schema: Schema, columns: frozenset[ColumnName]) -> list[Use]:
    """Return how a query or write uses these columns. A write that only copies them does not."""
    root, read = statement.tree, read_columns(statement, schema)
    lists = [each.columns for each in root.walk(tree.Returning)]
    if isinstance(root, tree.Query):
        lists += [each.columns for each in root.cores if isinstance(each, tree.Select)]
    results = [each for group in lists for each in group]
    shown = set[str]().union(*map(names_in, results))
    has_star = any(isinstance(each, tree.Star) for each in results)
    conditions = [
        each.where
        for each in root.walk(tree.Node)
        if isinstance(each, tree.Update | tree.Delete | tree.Upsert | tree.Select) and each.where
    ]
    tested = set[str]().union(*map(names_in, conditions))
    # An optimistic lock would find its row now, and miss it at the commit.
    matched = {
        side.name.folded
        for condition in conditions
        for each in condition.walk(tree.Binary)
        for side in (each.left, each.right)
        if each.operator == "=" and isinstance(side, tree.Reference)
    }
    uses = []
    for name, column in sorted(columns if read is None else columns & read):
        table = schema.table(name)
        if table is None or (read is None and name not in names_in(root)):
            continue
        is_whole = has_star or all(fold(each.name) in shown for each in table.columns)
        if isinstance(root, tree.Query) or is_whole or column in shown | tested:
            uses.append(
                Use((name, column), column in matched or (column in shown and not is_whole))
            )
    return uses
