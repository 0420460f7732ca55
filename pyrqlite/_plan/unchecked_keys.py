"""Find the writes in which SQLite before 3.55 leaves a foreign key unchecked, so that the driver can check it.

SQLite skips the check of a key inside of its SET NULL action. It takes a write for that action if the action is the
last program that it has compiled. That is so if the write itself, or an earlier one of the same trigger, may remove
a parent. The usual case is REPLACE in a table that refers to itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set

from pyrqlite._plan.cascades import Change, action_of, changes_of, consequences, fired_by, writes_of
from pyrqlite._protocol.without_foreign_keys import check_key_now, check_keys_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_text
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind


def unchecked_tables(statement: Statement, schema: Schema | None) -> frozenset[str]:
    """Return the tables, folded, in which a write may store an orphan without an error."""
    write = statement.tree
    if schema is None or not schema.enforces_foreign_keys or not isinstance(write, tree.Write):
        return frozenset()
    if not schema.keep(_sets_null, schema):
        return frozenset()
    bodies = [([write], "")] + [
        (writes_of(trigger), change.resolution)
        for change in consequences(schema, changes_of(write))
        for trigger in fired_by(schema, change)
    ]
    return frozenset(name for body in bodies for name in _unchecked_in(schema, *body))


def may_skip_checks(schema: Schema | None, statements: Iterable[Statement]) -> bool:
    """Return whether a write may have unchecked tables, in this schema or after the DDL among these statements."""
    if schema is None or not schema.enforces_foreign_keys:
        return False
    definitions = (each.tree for each in statements if each.kind is StatementKind.DEFINITION)
    return schema.keep(_sets_null, schema) or any(
        "SET NULL" in (key.on_delete, key.on_update)
        for node in definitions
        for key in node.walk(tree.ForeignKey)
    )


def may_change_checks(definition: Statement, schema: Schema) -> bool:
    """Return whether later writes may have other unchecked tables after this DDL than in this schema."""
    match definition.tree:
        case (
            tree.CreateTrigger()
            | tree.Drop("table" | "trigger" | "view")
            | tree.Unknown()
            | tree.AlterTable(_, "RENAME TO" | "RENAME COLUMN")
        ):
            return True
        case tree.Create(name=name) if name.folded in schema.references:
            return True
    return definition.tree.has(tree.ForeignKey)


def key_checks(tables: Set[str], statements: Iterable[Statement] = ()) -> list[str]:
    """Return what ends a request with unchecked tables. Its other `statements` may drop or rename them."""
    if not tables:
        return []
    names = set(tables)
    for statement in statements:
        match statement.tree:
            case tree.AlterTable(old, "RENAME TO", new=tree.Name() as new):
                if old.name.folded in names:
                    names.add(new.folded)
    return [check_keys_of(map(quote_text, sorted(names)))]


def statement_checks(tables: Set[str], schema: Schema | None) -> list[str]:
    """Return what follows a write in a dry run, so that it fails at once and not at its commit."""
    return [
        check_key_now(quote_text(name), number)
        for name in sorted(tables)
        if schema is not None
        # SQLite numbers the keys of a table from the last.
        for number, key in enumerate(reversed(schema.tables[name].foreign_keys))
        if "SET NULL" in (key.on_delete, key.on_update) and not key.is_deferred
    ]


def _sets_null(schema: Schema) -> bool:
    keys = (key for group in schema.references.values() for _, key in group)
    return any("SET NULL" in (key.on_delete, key.on_update) for key in keys)


def _unchecked_in(schema: Schema, body: Iterable[tree.Write], resolution: str) -> Iterator[str]:
    so_far: list[Change] = []
    for write in body:
        own = list(changes_of(write, resolution))
        so_far += consequences(schema, own)
        for change in own:
            table = schema.tables.get(change.table)
            for key in table.foreign_keys if table else ():
                actions = (action_of(schema, key, each) for each in so_far)
                if change.may_set(key.columns) and "SET NULL" in actions:
                    yield change.table
