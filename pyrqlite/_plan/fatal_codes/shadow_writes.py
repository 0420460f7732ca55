"""Refuse changes to the shadow tables of full-text tables and R*Trees, like SQLite's defensive mode.

After such a change, the virtual table's next use returns SQLITE_CORRUPT. After a trigger on a shadow
table, a write can return SQLITE_MISUSE. A dump must fill the shadow tables that it creates, so only
those that existed before the script, file or transaction are protected.
"""

from pyrqlite._plan.determinism.evaluated_parts import all_changes
from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.shadow_tables import has_shadow_suffix
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import OperationalError


class ShadowTables:
    """Follows the committed indexes through uncommitted DDL."""

    def __init__(self, stored: Schema | None) -> None:
        self._stored = indexes_of(stored)
        self._indexes = dict(self._stored)

    def add(self, statement: Statement, schema: Schema | None = None) -> None:
        """Refuse the next statement if it changes a shadow table, even by a trigger in `schema`."""
        for table in changed_tables(statement, schema) if self._indexes else ():
            owner, _, suffix = table.rpartition("_")
            if owner in self._indexes and suffix in self._indexes[owner].suffixes:
                raise OperationalError(
                    f"table {table} may not be modified, because the virtual table {owner} stores "
                    f"its data there: change or drop {owner} instead"
                )

        match statement.tree:
            case tree.Drop(kind="table", name=name):
                self._indexes.pop(name.folded, None)
            case tree.AlterTable(old, "RENAME TO", new=tree.Name(folded=new)):
                if old.folded in self._indexes:
                    self._indexes[new] = self._indexes.pop(old.folded)
            case tree.Rollback():
                self._indexes |= self._stored


def changed_tables(statement: Statement, schema: Schema | None) -> list[str]:
    """Return the tables with a name like a shadow table's that a statement may change."""
    changes = all_changes(statement, schema) if schema and indexes_of(schema) else []
    names = [change.table for change in changes]
    match statement.tree:
        case tree.AlterTable(name) | tree.Drop("table", name=name) | tree.CreateTrigger(table=name):
            names = [name.folded]
    return list(filter(has_shadow_suffix, names))
