"""Create the objects of the server's schema in the client's SQLite only when a statement needs them.

A full copy of 300 tables takes 70 ms, while a statement usually needs a few.

    rule                                           without it
    call `allow_writes` before a write             SQLite would silently skip the foreign keys of missing children
    tables keep the server's order                 the actions of foreign keys would run in another order
    call `recreate` after a rollback             objects created since the savepoint would be missing

A missing table or parent is less dangerous than a missing child: SQLite reports it as an error.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.schema_copy import SchemaCopy
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.planner_statistics import Statistics
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, SchemaObject, reachable

# A view that takes the rowid 1 in sqlite_schema. So SQLite gives no object a rowid that `_put_in_order` may need.
PLACEHOLDER = f"{INTERNAL_PREFIX}placeholder"
_SEQUENCES = "sqlite_sequence"
# Creates the statistics tables if necessary, and makes the query planner read them.
_LOAD_STATISTICS = "ANALYZE sqlite_schema"


class LazySchemaCopy:
    """Fills an empty `SchemaCopy` on demand.

    Its methods take folded names. They ignore a name that is no table or view, so a caller may pass all names in
    a statement.
    """

    def __init__(
        self, schema: Schema, copy: SchemaCopy, statistics: Statistics | None = None
    ) -> None:
        self._schema, self._copy, self._statistics = schema, copy, statistics
        # The tables and views, in order. Each was made with its indexes and triggers. DDL may have dropped some.
        self.made: dict[str, None] = {}
        self.readable: set[str] = set()
        self.writable: set[str] = set()
        copy.connection.pragma("foreign_keys", schema.enforces_foreign_keys)
        copy.accepts(f"CREATE VIEW {PLACEHOLDER} AS SELECT 1")
        if statistics:
            copy.connection.execute(_LOAD_STATISTICS)

    def allow_reads(self, names: Iterable[str]) -> None:
        """Create what is needed to query these tables and views, and to load rows into them."""
        schema = self._schema
        known = (name for name in names if name in schema.objects and name not in self.readable)
        found = reachable(known, self._sources)
        tables = filter(None, map(schema.tables.get, found))
        self._make([*found, *(key.parent for table in tables for key in table.foreign_keys)])
        self.readable.update(found)

    def allow_writes(self, names: Iterable[str]) -> None:
        """Create what is needed to write to these tables and views, such as their child tables.

        The tables that their triggers and foreign keys write in turn only become readable.
        """
        for name in names:
            if name not in self.writable:
                triggers = self._schema.triggers.get(name, ())
                named = (each for trigger in triggers for each in names_in(trigger.definition))
                self.allow_reads([name, *named, *self._schema.children_of(name)])
                self.writable.add(name)

    def allow_ddl(self, ddl: tree.AstNode) -> None:
        """Create all that a DDL statement may use or change. Objects created later are then unaffected by it."""
        schema, names = self._schema, names_in(ddl)
        names |= {schema.owners[name] for name in names & schema.owners.keys()}
        match ddl:
            case tree.Drop("table"):  # it deletes the rows first
                self.allow_writes(reachable([ddl.name.folded], self._written_with))
            case tree.AlterTable() if ddl.action != "ADD COLUMN":
                # SQLite checks all views and triggers, and changes a name wherever it is.
                self.allow_writes([ddl.name.folded, *schema.triggers])
                names.update(schema.views)
            case tree.Unknown():
                names.update(schema.objects)
        self.allow_reads(sorted(names))

    def recreate(self, count: int) -> None:
        """Create again what a rollback has removed: all but the first `count` entries of `made`."""
        if count < len(self.made):
            self._create([*self.made][count:])

    def _sources(self, name: str) -> Iterable[str]:
        """Return the other tables and views without which a name cannot be read."""
        schema = self._schema
        table = schema.tables.get(name)
        if name == _SEQUENCES:  # SQLite makes it with the first such table
            owners = (other for other, each in schema.tables.items() if each.autoincrement)
            return [next(owners, name)]
        if table is not None and table.kind == "shadow":
            return [name.rpartition("_")[0]]
        found = schema.views.get(name) or (table if table and table.kind == "virtual" else None)
        return sorted(names_in(found.definition) & schema.objects.keys()) if found else ()

    def _written_with(self, name: str) -> Iterator[str]:
        """Yield the tables that the foreign keys and triggers of a table may write."""
        for child in self._schema.children_of(name):
            if any(key.has_action for key in self._schema.tables[child].foreign_keys):
                yield child
        for trigger in self._schema.triggers.get(name, ()):
            yield from trigger.writes

    def _make(self, names: Iterable[str]) -> None:
        schema = self._schema
        new = [name for name in names if name in schema.objects and name not in self.made]
        if any(table.kind != "table" for table in filter(None, map(schema.tables.get, new))):
            # A virtual table makes its shadow tables.
            new += (
                name
                for name, table in schema.tables.items()
                if table.kind == "shadow" and name.rpartition("_")[0] in new
            )
        if new:
            new = sorted({*new}, key=lambda name: schema.objects[name][0].place)
            self.made |= dict.fromkeys(new)
            self._create(new)

    def _create(self, names: list[str]) -> None:
        with_actions: list[SchemaObject] = []
        for name in names:
            own, table = self._schema.objects[name], self._schema.tables.get(name)
            self._copy.add(own, self._schema)
            if table is not None and any(key.has_action for key in table.foreign_keys):
                with_actions.append(own[0])
        if with_actions:
            self._put_in_order(with_actions)
        if self._statistics:
            self._copy_statistics(self._statistics, names)

    def _copy_statistics(self, statistics: Statistics, names: Iterable[str]) -> None:
        sqlite = self._copy.connection
        has_stat4 = sqlite.table_exists("main", "sqlite_stat4")  # it depends on how apsw was built
        for name in names:
            for insert, row in statistics.inserts(name, has_stat4=has_stat4):
                sqlite.execute(insert, row)
        sqlite.execute(_LOAD_STATISTICS)

    @cached_property
    def _rowids(self) -> dict[str, int]:
        """A distinct negative rowid in sqlite_schema for each table and view, in the server's order.

        Their `place` will not do: after DDL in a sandbox, two tables may have the same.
        """
        objects = self._schema.objects
        names = sorted(objects, key=lambda name: objects[name][0].place)
        return {name: rowid for rowid, name in enumerate(names, -len(names))}

    def _put_in_order(self, tables: Iterable[SchemaObject]) -> None:
        """Give tables the order that they have on the server. The actions of their foreign keys run in it."""
        sqlite = self._copy.connection
        sqlite.pragma("writable_schema", True)
        sqlite.executemany(
            "UPDATE sqlite_schema SET rowid = ? WHERE type = 'table' AND name = ?",
            [(self._rowids[fold(each.name)], each.name) for each in tables],
            can_cache=False,
        )
        sqlite.pragma("writable_schema", "RESET")  # SQLite reads the definitions again
        # The reset also makes SQLite forget that a rollback has to undo DDL. Some new DDL reminds it.
        sqlite.execute(f"CREATE VIEW {PLACEHOLDER}2 AS SELECT 1; DROP VIEW {PLACEHOLDER}2")
