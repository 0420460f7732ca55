"""List all the SQL that a node evaluates for a statement, including what the schema stores.

>>> schema = make_schema('''
...     CREATE TABLE t(a CHECK (a > 0), b DEFAULT (abs(1))); CREATE VIEW v AS SELECT 1
... ''')
>>> [part.place for part in evaluated_parts(parse("INSERT INTO t(a) SELECT * FROM v"), schema)]
['this statement', 'view v', 'the DEFAULT of t.b', 'a CHECK constraint on t']

Generated columns and indexes are left out, because SQLite accepts only pure functions there.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

from pyrqlite._plan.binding.cascades import TableChange, actions_after, consequences, own_changes
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.statement_shape import dropped_table
from pyrqlite._plan.binding.used_tables import reach, relations_in
from pyrqlite._plan.determinism.freezing.defaults import omitted_columns, takes_default
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Column, Schema, Table, View, reachable
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.table_references import stored_references

STATEMENT = "this statement"
_EVALUATED_KINDS = (StatementKind.READ, StatementKind.WRITE, StatementKind.UNKNOWN)
# The commands of a full-text table that leave its `content` alone.
_INDEX_COMMANDS = ("delete", "delete-all", "optimize", "merge", "automerge", "crisismerge", "rank")


class Part(NamedTuple):
    """A piece of SQL that a statement may evaluate."""

    place: str  # for messages, such as "trigger audit"
    node: tree.AstNode


def evaluated_parts(statement: Statement, schema: Schema) -> list[Part]:
    """Return a statement, and the triggers, views, DEFAULTs and CHECKs that it may evaluate."""
    root = statement.tree
    if isinstance(root, tree.AlterTable):
        place = f"a CHECK constraint on {root.name.name.text}"
        return [Part(place, check) for check in checks_of_alter(root, schema)]

    changes = all_changes(statement, schema)
    parts = []
    if statement.kind in _EVALUATED_KINDS or isinstance(root, tree.CreateTableAs):
        parts.append(Part(STATEMENT, root))
    if changes:
        triggers = reach(statement, schema).triggers
        parts += [Part(f"trigger {trigger.name}", trigger.definition) for trigger in triggers]

    nodes = [part.node for part in parts]
    views = dict.fromkeys(view for node in nodes for view in views_read(node, schema))
    parts += [Part(f"view {view.name}", view.definition) for view in views]

    for table, column in dict.fromkeys(_used_defaults(nodes, changes, schema)):
        if column.default is not None:
            parts.append(Part(f"the DEFAULT of {table.name}.{column.name}", column.default))
    for change in changes:
        if changed := schema.tables.get(change.table):
            place = f"a CHECK constraint on {changed.name}"
            parts += [Part(place, check) for check in checks_after(change, changed)]
    return parts


def stored_parts(schema: Schema) -> Iterator[Part]:
    """Yield the triggers, DEFAULTs and CHECKs of a schema, and the views that its triggers read."""
    for trigger in schema.triggers_by_name.values():
        yield Part(f"trigger {trigger.name}", trigger.definition)
        for view in views_read(trigger.definition, schema):
            yield Part(f"view {view.name}", view.definition)

    for table in schema.tables.values():
        for column in table.columns:
            if column.default is not None:
                yield Part(f"the DEFAULT of {table.name}.{column.name}", column.default)
        for check in table.checks:
            yield Part(f"a CHECK constraint on {table.name}", check)


def all_changes(statement: Statement, schema: Schema) -> list[TableChange]:
    """Return the direct and indirect changes of a write, or of DROP TABLE."""
    if statement.kind is StatementKind.WRITE or dropped_table(statement):
        return consequences(schema, own_changes(statement, schema))
    return []


def checks_after(change: TableChange, table: Table) -> Iterator[tree.AstNode]:
    """Yield the CHECKs that a change runs. SQLite skips one whose columns are not assigned."""
    if not table.checks:
        return

    generated = {fold(column.name) for column in table.columns if column.generated}
    for check in table.checks:
        names = names_in(check)
        if change.may_set(names) or (change.event == "UPDATE" and names & generated):
            yield check


def checks_of_alter(alter: tree.AlterTable, schema: Schema) -> list[tree.AstNode]:
    """Return the CHECKs that ALTER TABLE runs on the existing rows."""
    checks: list[tree.AstNode] = [*alter.walk(tree.Check)]
    table = schema.table(alter.name.folded)
    if table is None or alter.action != "ADD COLUMN":
        return checks

    # SQLite tests such a column with PRAGMA quick_check, which runs all CHECKs of the table.
    if checks or table.strict or alter.has(tree.Generated):
        checks += table.checks
    return checks


def views_read(node: tree.AstNode, schema: Schema) -> list[View]:
    """Return the views that a statement or trigger runs, also as a full-text table's `content`."""
    if not schema.views:
        return []
    return [schema.views[name] for name in relations_read(node, schema) if name in schema.views]


def relations_read(node: tree.AstNode, schema: Schema) -> list[str]:
    """Return the folded names of the tables and views that a statement or trigger reads.

    This includes the tables behind a view, and the `content` of a full-text table.
    """
    names = [reference.name.folded for reference in stored_references(node)]
    if isinstance(node, tree.Unknown):
        names = sorted(names_in(node))
    names += (update.target.name.folded for update in node.walk(tree.Update))
    names += (delete.target.name.folded for delete in node.walk(tree.Delete))
    for insert in node.walk(tree.Insert):
        # An INSERT into a view does not run its query.
        if insert.target.name.folded in schema.tables and _may_read_content(insert):
            names.append(insert.target.name.folded)

    return reachable(names, partial(_read_through, schema))


def _read_through(schema: Schema, name: str) -> list[str]:
    if name in schema.views:
        return sorted(relations_in(schema.views[name].definition))

    table = schema.tables.get(name)
    if table and table.kind == "virtual" and isinstance(table.definition, tree.CreateVirtualTable):
        return [fold(table.definition.options.get("content", ""))]
    return []


def _may_read_content(insert: tree.Insert) -> bool:
    """Return whether an INSERT reads `content`, if its target is a full-text table."""
    if not insert.commands:
        return insert.resolution == "REPLACE"

    literals = (literal for command in insert.commands for literal in command.walk(tree.Literal))
    return not any(literal.value in _INDEX_COMMANDS for literal in literals)


def _used_defaults(
    nodes: Iterable[tree.AstNode], changes: Iterable[TableChange], schema: Schema
) -> Iterator[tuple[Table, Column]]:
    for node in nodes:
        for insert in node.walk(tree.Insert):
            if table := schema.table(insert.target.name.folded):
                yield from ((table, column) for column in omitted_columns(insert, table))

    for change in changes:
        table = schema.tables.get(change.table)
        if table is not None and (change.resolution == "REPLACE" or table.resolves_conflicts):
            for column in table.columns:
                is_set = change.may_set([fold(column.name)])
                if is_set and takes_default(table, column, change.resolution):
                    yield table, column

        for name, key, action in actions_after(schema, change):
            if action == "SET DEFAULT":
                child = schema.tables[name]
                yield from (
                    (child, column) for column in filter(None, map(child.column, key.columns))
                )
