"""Read a stale table into a migration's sandbox, so that a loop over it needs no more dry runs.

After a rebuild or a rename, only the server knows the table's rows. Each statement on the table
needs a dry run, and each dry run repeats the rebuild. One more dry run can return all the rows.

rule                                                without it

The migration takes the database lock first.        Any concurrent write to the table would cause a
                                                    conflict.

The query is logged, so the commit validates it.    A write that bypasses the lock could be lost.

The AUTOINCREMENT counter is read only if the       Another client's key reservation, which ignores
loop inserts rows.                                  the lock, would cause a conflict.
"""

from pyrqlite._database.prepare import prepare
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._plan.conflicts.predicate import TableLayout, layouts_of
from pyrqlite._plan.fallback import NeedsServer, StalePart, StaleTable
from pyrqlite._plan.plan import plan
from pyrqlite._runtime.frames import warn
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.statement import parse
from pyrqlite._transaction.transaction import Reader, Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, PerformanceWarning, SerializationError

MAX_BYTES = 32_000_000  # each value counts as its length plus 8, because even NULL takes memory


def reload_table(transaction: Transaction, name: str, read: Reader) -> Flow[None]:
    """Read a table into the sandbox, or emit a PerformanceWarning if that is impossible."""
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
