"""Try a query as an ordinary read before its first dry run.

Every node runs a dry run to its end, while all writes wait. An ordinary read delays no write, and
the node stops it at a time limit. It cannot see the transaction's writes, so only its duration
counts.

If the query left the sandbox only to avoid fetching many rows, its trial gets one second. After that,
the driver fetches the rows after all. The commit downloads them again, up to three times if other
clients keep writing, and finally under the database lock.
"""

from pyrqlite._database.delivery.send import send_statements
from pyrqlite._database.prepare import Prepared
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.session import statement_timeout
from pyrqlite._plan.packing.packed_query import count_query
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._protocol.endpoints import QUERY, TIME_LIMIT_MARGIN
from pyrqlite._protocol.messages import wire_statement
from pyrqlite._runtime import cache_clock
from pyrqlite._sql import tree
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transaction.workspace.predicate_queries import MAX_LIMITS
from pyrqlite._transport.sans_io import Flow, RequestKind
from pyrqlite.errors import OperationalError

# For a query that takes longer, fetching many rows is better than delaying all writes.
_QUICK_SECONDS = 1.0
# Outdated rows will do, and a read at a stronger level could enter the Raft log.
_ENDPOINT = QUERY._replace(level="weak", accepts_replay=True)


def needs_trial(transaction: Transaction, prepared: Prepared) -> bool:
    """Return whether a query may be slow, and has yet to finish a trial in this transaction."""
    plan = prepared.completed
    assert type(plan) is ReadPlan
    if not plan.combines_rows or transaction.dry_runs.has_tried(prepared.original.text):
        return False

    tables = plan.rw_sets.wide.tables
    return not any(_may_speed_up(write, tables) for write in transaction.log.writes)


def _may_speed_up(write: Write, tables: frozenset[str]) -> bool:
    """Return whether a write makes the committed `tables` useless for predicting a query's time."""
    if write.definition is not None:  # it may have added the index that the query needs
        return not isinstance(write.definition.tree, tree.CreateTable | tree.CreateVirtualTable)

    # After a smaller write, a query that is slow in its trial can still use the sandbox.
    is_large = write.rowcount > MAX_LIMITS.rows and write.plan.statement.verb != "INSERT"
    return is_large and not tables.isdisjoint(write.rw_sets.written)


def is_quick(transaction: Transaction, prepared: Prepared, options: CallOptions) -> Flow[bool]:
    """Try a query briefly, and return whether it has finished."""
    seconds = _QUICK_SECONDS
    if options.timeout is not None:
        seconds = min(seconds, options.timeout / 2)
    return _finishes(transaction, prepared, seconds, options.timeout)


def require_finish(
    transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[None]:
    """Try a query, and raise OperationalError unless it finishes within `timeout`."""
    seconds = statement_timeout(transaction.session, options.timeout)
    timeout = None if seconds is None else seconds + TIME_LIMIT_MARGIN

    if not (yield from _finishes(transaction, prepared, seconds, timeout)):
        raise OperationalError(
            "the query timed out in a trial on the committed rows, and was stopped. Its dry run "
            "would delay all writes in the cluster: make the query faster, or commit before you run it"
        )


def _finishes(
    transaction: Transaction, prepared: Prepared, seconds: float | None, timeout: float | None
) -> Flow[bool]:
    """Return whether the node ends a query within `seconds`. `timeout` is the client's limit."""
    began = cache_clock.now()
    batch_result = yield from send_statements(
        transaction.session,
        _ENDPOINT._replace(time_limit=seconds),
        [wire_statement(count_query(prepared.statement.text), prepared.values)],
        timeout,
        RequestKind.READ,
        needs_own_writes=False,
    )

    # Ignore other errors, because a buffered write may have replaced the value that caused them.
    [result] = batch_result.results
    if result.error in ("query timeout", "interrupted"):
        return False

    transaction.dry_runs.add_trial(prepared.original.text, cache_clock.now() - began)
    return True
