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


class ShadowTableError(OperationalError):
    """A statement would change a shadow table."""


class ShadowTables:
    """Follows the committed shadow tables through uncommitted DDL. Names are folded."""

    def __init__(self, stored: Schema | None) -> None:
        self._owners = indexes_of(stored).shadows
        self._all_owners = self._owners  # under every name that they have had

    def add(self, node: tree.AstNode) -> None:
        """Record a statement that has passed `check`."""
        owners = self._owners
        match node:
            case tree.Drop(kind="table", name=name):
                self._owners = {
                    table: owner for table, owner in owners.items() if owner != name.folded
                }
            case tree.AlterTable(action="RENAME TO", name=old, new=tree.Name() as new):
                self._owners = {}
                for table, owner in owners.items():
                    if owner == old.folded:
                        table = new.folded + table.removeprefix(owner)
                        owner = new.folded
                    self._owners[table] = owner
                self._all_owners = {**self._all_owners, **self._owners}
            case tree.Rollback():
                self._owners = self._all_owners

    def check(self, statement: Statement, schema: Schema | None) -> None:
        """Raise an error if a statement, or a trigger in `schema`, changes one of them."""
        if not self._owners:
            return

        for table in changed_tables(statement, schema):
            if owner := self._owners.get(table):
                raise ShadowTableError(
                    f"table {table} may not be modified, because the virtual table {owner} stores "
                    f"its data there: change or drop {owner} instead"
                )


def changed_tables(statement: Statement, schema: Schema | None) -> list[str]:
    """Return the tables with a name like a shadow table's that a statement may change."""
    match statement.tree:
        case (
            tree.AlterTable(name=name)
            | tree.Drop(kind="table", name=name)
            | tree.CreateTrigger(table=name)
        ):
            names = [name.folded]
        case _ if schema is not None:
            names = [change.table for change in all_changes(statement, schema)]
        case _:
            names = []
    return list(filter(has_shadow_suffix, names))
