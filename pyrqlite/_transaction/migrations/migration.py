"""Provide the copied rows, the lock and the tables that a migration's next statement needs.

SQLite locks the database during a migration, so migration tools do not retry after a conflict. A
table rebuild alone needs no lock (see `log/deferred_copies.py`). A migration that also reads or
writes that table would conflict with every concurrent insert, so it takes the database lock.
"""

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.where_terms import own_entries
from pyrqlite._plan.plan import Plan
from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import pragma_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import StatementKind
from pyrqlite._transaction.log.deferred_copies import is_deferrable
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.migrations.table_reload import reload_table
from pyrqlite._transaction.transaction import Reader, Transaction
from pyrqlite._transport.sans_io import Flow


class Migration:
    """Tracks the tables that a migration has changed with DDL, read or written."""

    def __init__(self, log: StatementLog) -> None:
        self._defined: set[str] = set()
        self._used: set[str] = set()

        for entry in log.statements:
            if isinstance(entry, Write) and entry.definition is not None:
                self._defined |= names_in(entry.definition.tree)
            elif entry.rw_sets.has_known_tables:
                self._used |= entry.rw_sets.tables

    def follow(self, transaction: Transaction, planned: Plan, read: Reader) -> Flow[None]:
        """Prepare the transaction for its next statement. `read` runs and logs a query."""
        log = transaction.log
        if is_deferrable(transaction.session, planned):
            return
        log.deferred.follow(planned)

        before = log.schema.base
        may_lock = not (transaction.lock.has_database or transaction.session.is_read_only)
        if before is not None and may_lock and self._needs_lock(planned, before):
            yield from transaction.lock_database()

        uses_rows = planned.statement.is_dml or planned.statement.kind is StatementKind.READ
        if log.changes_schema and uses_rows:
            for name in transaction.dry_runs.take_tables_to_reload(planned.rw_sets.wide):
                yield from reload_table(transaction, name, read)

    def _needs_lock(self, plan: Plan, before: Schema) -> bool:
        """Record the next statement and return whether it requires the database lock.

        The lock is required if concurrent writes would cause a conflict or force a table to be
        copied again. Only tables in the pre-migration schema (`before`) count, because new tables
        are invisible to other clients.

        Reading or writing rows by key, as migration tools do to record their version, needs the
        lock only if the migration also changes that table with DDL.
        """
        statement = plan.statement
        rw_sets = plan.rw_sets

        if statement.kind is StatementKind.DDL:
            tables = names_in(statement.tree)
            self._defined |= tables
        elif statement.kind in (StatementKind.READ, StatementKind.WRITE):
            if not rw_sets.wide.has_known_tables:
                return True
            tables = set(rw_sets.wide.tables)
            self._used |= tables
            if rw_sets.narrow is None and rw_sets.wide.read_set and not _is_by_key(plan):
                return not tables.isdisjoint(before.tables)
        else:
            return pragma_name(statement) == "foreign_key_check"

        defined_and_used = tables & self._defined & self._used
        return not defined_and_used.isdisjoint(before.tables)


def _is_by_key(plan: Plan) -> bool:
    """Return whether the statement is an UPDATE that finds its row by primary key."""
    update = plan.statement.tree
    if not isinstance(update, tree.Update) or plan.schema is None:
        return False

    [target] = own_entries(update, plan.schema)
    if not target.table or not target.table.primary_key:
        return False

    compared = {term.column for term in target.terms if term.operands is not None}
    return compared.issuperset(target.table.primary_key)
