"""Find the tables that a write to sqlite-vec's `vec0` changes. The client cannot compile it."""

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.shadow_tables import is_shadow_of


def vec0_tables(table: Table | None, schema: Schema) -> frozenset[str]:
    """Return the folded names of a `vec0` table and its shadow tables.

    The set is empty for any other table. It is also empty if a shadow table has an index, a trigger
    or a child table, because a write could then have any effect.
    """
    if table is None or table.kind != "virtual":
        return frozenset()
    definition = table.definition
    if not isinstance(definition, tree.CreateVirtualTable) or definition.module.folded != "vec0":
        return frozenset()

    name = fold(table.name)
    shadows = frozenset(other for other in schema.tables if is_shadow_of(definition, other))
    if f"{name}_rowids" not in shadows:  # a rename leaves the shadow tables behind
        return frozenset()

    for shadow in shadows:
        _, *dependents = schema.objects[shadow]
        if shadow in schema.references or any(entry.sql for entry in dependents):
            return frozenset()
    return shadows | {name}
