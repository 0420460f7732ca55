"""Run a write as a query and a write of constants, in the program's transaction or in one of its own."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy

from pyrqlite._cluster.retry_policies import Retries, conflict_retry
from pyrqlite._database.locks import release_locks
from pyrqlite._database.prepare import Rows
from pyrqlite._database.schema import current_schema
from pyrqlite._database.session import CallOptions, Outcome
from pyrqlite._database.tickets import WHOLE_DATABASE
from pyrqlite._engine.session import EngineSession
from pyrqlite._plan.covers import NeedsServer
from pyrqlite._plan.settings import RECURSION, with_recursion
from pyrqlite._plan.split import Split
from pyrqlite._plan.syntax import begins_with_common_tables
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, written_table
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.split import run_split
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.io import Flow
from pyrqlite.errors import Error, NotSupportedError, ProgrammingError, SerializationError

# After so many conflicts all other writers wait. Else a write that reads a whole table might never end.
_CONFLICTS_BEFORE_LOCK = 2


def write_split(
    session: EngineSession,
    statement: Statement,
    rows: Rows,
    options: CallOptions,
    run: Callable[[Statement, Rows], Flow[Outcome]],
) -> Flow[Outcome]:
    """Run an INSERT, REPLACE, UPDATE or DELETE once for each of the `rows`: for all of them, or for none.

    `run` runs a statement in the transaction of the session, or at once if that has none. It gets each query, and
    each write of constants. This records no counts: either `run` does, or the caller with the outcome.

    Raises NeedsServer if the write cannot be split; then nothing is written.
    """
    if options.queue:
        raise NotSupportedError(
            "this write needs a query before it is sent, so it cannot be queued: leave out `queue`"
        )
    split = yield from _split_of(session, session.drop_refused(), statement)
    was_open = session.transaction is not None and session.transaction.is_open
    like_sqlite3 = session.mode.like_sqlite3

    def attempt(transaction: Transaction) -> Flow[Outcome]:
        transaction.check_usable()
        if like_sqlite3:  # the query has to see what the last holder has written
            yield from transaction.abort_on_conflict(transaction.lock.acquire(WHOLE_DATABASE))
        used = yield from _split_of(session, transaction, statement)
        outcome = yield from run_split(session, transaction, used, rows, run)
        # The answers may have shown that the schema was old.
        now = yield from _split_of(session, transaction, statement)
        if now.key != used.key or now.allows_one_row > used.allows_one_row:
            error = SerializationError(
                "another client has changed the definition of this table: run the transaction again"
            )
            yield from transaction.abort(error)
            raise error
        return outcome

    # `sqlite3` begins a transaction only if the statement begins with the verb.
    transaction = session.for_statement(
        writes=not (like_sqlite3 and begins_with_common_tables(statement))
    )
    if not rows:
        return Outcome(rowcount=0)
    if transaction is None and split.is_of_values:
        return (yield from run_split(session, None, split, rows, run))
    if transaction is None:
        return (yield from in_own_transaction(session, attempt))
    try:
        return (yield from attempt(transaction))
    except (Error, NeedsServer) as error:
        # As in `sqlite3`, a first statement that cannot begin leaves no transaction open.
        has_no_lock = session.mode.begins_with_lock and not transaction.lock.is_taken
        has_not_begun = isinstance(error, ProgrammingError | NeedsServer) or (
            has_no_lock and transaction.takes_statements
        )
        if like_sqlite3 and not was_open and has_not_begun:
            transaction.discard()
            yield from release_locks(session)
        raise


def _split_of(
    session: EngineSession, transaction: Transaction | None, statement: Statement
) -> Flow[Split]:
    schema: Schema | None
    if transaction is not None and transaction.log.changes_schema:
        transaction.check_usable()
        schema = yield from transaction.own_schema()
    else:
        schema = yield from current_schema(session)
        is_change = isinstance(statement.tree, tree.Update | tree.Delete)
        if is_change and not written_table(statement, schema):
            session.database.expire_schema()  # another client may have made it
            schema = yield from current_schema(session)
    if RECURSION in session.state.settings:
        schema = with_recursion(schema)
    if schema is None:
        raise NeedsServer("the user may not read the schema")
    sandbox = session.client and session.client.sandbox
    views = tuple(filter(None, sandbox.temporary.values())) if sandbox else ()
    if not statement.recurs:
        return Split(statement, schema, views)
    split: Split = schema.keep(Split, statement, schema, views)
    return split


def in_own_transaction(
    session: EngineSession, attempt: Callable[[Transaction], Flow[Outcome]]
) -> Flow[Outcome]:
    """Run a write in a new transaction of the session, and commit. After a conflict it runs again."""
    retries, conflicts = None, 0  # a policy costs as much as a request, and most writes need none
    while retries is None or (yield from retries.next()):
        transaction, state = session.begin(is_block=True), copy(session.state)
        try:
            flow = _after_lock(transaction, attempt, conflicts >= _CONFLICTS_BEFORE_LOCK)
            return (yield from transaction.commit_after(flow))
        except SerializationError as error:
            vars(session.state).update(vars(state))  # its rows do not count
            retries, conflicts = retries or Retries(conflict_retry()), conflicts + 1
            retries.failed(error)
        except (Error, NeedsServer):
            yield from release_locks(session)
            raise
    raise AssertionError("a policy ends with an attempt or with an error")


def _after_lock(
    transaction: Transaction, attempt: Callable[[Transaction], Flow[Outcome]], locks: bool
) -> Flow[Outcome]:
    if locks:
        yield from transaction.lock.acquire(WHOLE_DATABASE)
    return (yield from attempt(transaction))
