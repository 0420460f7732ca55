"""Run a cluster write that uses client objects as a query followed by a write with constant values.

The server cannot run `UPDATE t SET a = f(a)` if `f` is a Python function, so the client computes
the new values and sends them. To prevent lost updates, the query and the write run in the same
transaction, which the driver begins if necessary. A plain INSERT ... VALUES reads no rows, so it
needs no transaction.
"""

from collections.abc import Callable

from pyrqlite._client_objects.client_state import state_of
from pyrqlite._client_objects.routing import has_own_ddl, schema_if_allowed
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.implicit_transaction import as_first_statement, in_own_transaction
from pyrqlite._plan.binding.statement_shape import begins_with_cte
from pyrqlite._plan.effects.pragma_effects import RECURSION, with_recursion
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.locked_subquery import query_of_tables
from pyrqlite._plan.write_splitting import SplitWrite
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.schema import written_table
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.statements.split_write import run_split
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import NotSupportedError, SerializationError


def write_split(
    session: EngineSession,
    statement: Statement,
    parameter_sets: ParameterSets,
    options: CallOptions,
    run: Callable[[Statement, ParameterSets], Flow[CursorResult]],
) -> Flow[CursorResult]:
    """Split a DML statement and run it for each parameter set, atomically.

    The `run` callback executes each resulting query and write, in the session's transaction if one
    is open. Either `run` or the caller must update the connection's change counters.

    Raises:
        NeedsServer: The statement cannot be split. Nothing was written.
    """
    if options.queue:
        raise NotSupportedError(
            "this write cannot be queued because the driver must run a query first: run it "
            "without `queue`"
        )

    session.drop_refused()
    split = yield from _split_of(session, statement)
    was_open = session.transaction is not None and session.transaction.is_open

    def attempt(transaction: Transaction) -> Flow[CursorResult]:
        transaction.check_usable()

        if statement.locking.is_nested:
            yield from run(query_of_tables(statement), [()])

        # Lock first, to see the previous lock holder's writes.
        yield from transaction.abort_on_conflict(transaction.lock_policy.before_write())
        used = yield from _split_of(session, statement)
        cursor_result = yield from run_split(session, transaction, used, parameter_sets, run)

        # The responses may have revealed that the cached schema was stale.
        current = yield from _split_of(session, statement)
        is_stricter = current.allows_one_row and not used.allows_one_row
        if current.key != used.key or is_stricter:
            error = SerializationError(
                "another client has changed this table's definition: run the transaction again"
            )
            yield from transaction.abort(error)
            raise error
        return cursor_result

    # `sqlite3` checks only the first keyword, so WITH ... INSERT does not begin a transaction.
    hides_write = session.mode.is_legacy and begins_with_cte(statement)
    transaction = session.for_statement(writes=not hides_write)
    if not parameter_sets:
        return CursorResult(rowcount=0)

    if transaction is None:
        if split.is_of_values and not statement.locking.is_nested:
            return (yield from run_split(session, None, split, parameter_sets, run))
        return (yield from in_own_transaction(session, attempt))

    flow = attempt(transaction)
    if session.mode.is_legacy and not was_open:
        flow = as_first_statement(session, transaction, flow)
    return (yield from flow)


def _split_of(session: EngineSession, statement: Statement) -> Flow[SplitWrite]:
    schema = yield from schema_if_allowed(session)
    is_change = isinstance(statement.tree, tree.Update | tree.Delete)
    if is_change and not (written_table(statement, schema) or has_own_ddl(session)):
        session.database.expire_schema()  # another client may have just created the table
        schema = yield from schema_if_allowed(session)

    if RECURSION in session.state.settings:
        schema = with_recursion(schema)
    if schema is None:
        raise NeedsServer("the user lacks permission to read the schema")

    views = tuple(view for view in state_of(session).temporary.values() if view is not None)
    if not statement.recurs:
        return SplitWrite(statement, schema, views)
    split: SplitWrite = schema.keep(SplitWrite, statement, schema, views)
    return split
