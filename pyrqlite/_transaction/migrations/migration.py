"""Provide the copied rows, the lock and the tables that a migration's next statement needs.

SQLite locks the database during a migration, so migration tools do not retry after a conflict. A
table rebuild alone needs no lock (see `log/deferred_copies.py`). A migration that also reads or
writes that table would conflict with every concurrent insert, so it takes the database lock.
"""

from pyrqlite._database.prepare import prepare
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.where_terms import own_entries
from pyrqlite._plan.conflicts.predicate import TableLayout, layouts_of
from pyrqlite._plan.fallback import NeedsServer, StalePart, StaleTable
from pyrqlite._plan.plan import Plan, plan
from pyrqlite._runtime.frames import warn
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.pragmas.pragma_statements import pragma_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import StatementKind, parse
from pyrqlite._transaction.log.deferred_copies import is_deferrable
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.transaction import Reader, Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, PerformanceWarning, SerializationError

MAX_BYTES = 32_000_000  # each value counts as its length plus 8, because even NULL takes memory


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
                yield from _reload_table(transaction, name, read)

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


def _reload_table(transaction: Transaction, name: str, read: Reader) -> Flow[None]:
    """Read a table into the sandbox, or emit a PerformanceWarning if that is impossible.

    After a rebuild or a rename, only the server knows the table's rows. Each statement on the table
    needs a dry run, and each dry run repeats the rebuild. One more dry run can return all the rows.

    rule                                                without it

    The migration takes the database lock first.        Any concurrent write to the table would cause a
                                                        conflict.

    The query is logged, so the commit validates it.    A write that bypasses the lock could be lost.

    The AUTOINCREMENT counter is read only if the       Another client's key reservation, which ignores
    loop inserts rows.                                  the lock, would cause a conflict.
    """
    try:
        yield from _reload(transaction, name, read)
    except (NeedsServer, DatabaseError) as reason:
        if isinstance(reason, SerializationError) or not transaction.takes_statements:
            raise
        warn(
            f"each statement on {name} repeats this migration's earlier work, and the table cannot "
            f"be copied to the client ({reason}). Put the data step in a migration of its own",
            PerformanceWarning,
        )


def _reload(transaction: Transaction, name: str, read: Reader) -> Flow[None]:
    log = transaction.log
    schema = yield from transaction.own_schema()
    layout = layouts_of(schema)[name]
    if layout.table.rowid_column is None:
        raise NeedsServer("it has no integer primary key")

    needs_keys = StaleTable(name, StalePart.NEXT_KEY) in transaction.dry_runs.since_ddl
    query = plan(parse(_query(layout, needs_keys=needs_keys)), schema)
    if not log.is_serializable or log.shows_volatile(query.rw_sets.wide):
        raise NeedsServer("its rows may be different at the commit")

    if not transaction.lock.has_database:
        yield from transaction.lock_database()
    prepared = prepare(transaction.session, query, [()], CallOptions())
    result = yield from read(transaction, prepared, CallOptions())
    if not result.rows:
        log.forget_reads(len(log.entries) - 1)
        raise NeedsServer(f"it is larger than {MAX_BYTES // 1_000_000} MB")

    entry = log.statements[-1]
    if not entry.is_in_sandbox:  # otherwise, the table was no longer stale
        transaction.workspace_for(schema).add_reload(entry, layout, result.rows)


def _query(layout: TableLayout, *, needs_keys: bool) -> str:
    """Return SQL for a row that starts with the AUTOINCREMENT counter, and then the table's rows.

    The result is empty if the table is too large.
    """
    table = f"main.{quote_name(layout.name)}"
    columns = [quote_name(column) for column in layout.columns]
    size = " + ".join(f"total(octet_length({column})) + 8 * count(*)" for column in columns)
    fits = f"(SELECT {size} FROM {table}) <= {MAX_BYTES}"

    first_row = ["NULL"] * len(columns)
    if needs_keys and layout.table.autoincrement:
        name = quote_string(layout.table.name)
        first_row[0] = f"ifnull((SELECT seq FROM main.sqlite_sequence WHERE name = {name}), 0)"

    return (
        f"SELECT {', '.join(first_row)} WHERE {fits} "
        f"UNION ALL SELECT {', '.join(columns)} FROM {table} WHERE {fits}"
    )
