"""Track the schema that a transaction sees after its own uncommitted DDL.

Migrations record their version after each DDL statement, and reloading a large schema each time
would be slow. After DDL that the sandbox cannot run, each reload is even a dry run. So if the DDL
has only added objects, a write that does not use those objects is planned with the earlier schema.
"""

from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.statement_shape import only_adds
from pyrqlite._plan.plan import WritePlan
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind


class PendingSchema(NamedTuple):
    """The uncommitted schema. It is immutable, so an interrupt cannot leave it half updated."""

    # The schema after the latest DDL statement, or None if it has not been loaded.
    current: Schema | None = None
    # An earlier schema that later DDL has only added to, and the names used in that DDL.
    earlier: Schema | None = None
    added_names: frozenset[str] = frozenset()

    def after(self, ddl: Statement, result: Schema | None) -> PendingSchema:
        """Return a new PendingSchema that includes the effect of the statement `ddl`.

        `result` is the schema after that statement, or None if it is not known.
        """
        base = self if self.current is None else PendingSchema(earlier=self.current)
        if base.earlier is None or not only_adds(ddl):
            return PendingSchema(result)

        added_names = base.added_names.union(names_in(ddl.tree))
        return PendingSchema(result, base.earlier, added_names)

    def for_planning(self, statement: Statement) -> Schema | None:
        """Return a schema to plan `statement` with, or None if the schema must be loaded first."""
        earlier = self.earlier
        if self.current is not None:
            return self.current
        if earlier is None or statement.kind is not StatementKind.WRITE:
            return None

        write = WritePlan.of(statement, earlier)
        rw_sets = write.rw_sets.wide
        if not rw_sets.has_known_tables:
            return None

        used_names = write.used_names | rw_sets.tables
        return earlier if self.added_names.isdisjoint(used_names) else None
