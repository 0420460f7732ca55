"""Write to a TEMP table or an attached file, in the connection's sandbox."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from copy import copy
from functools import partial
from typing import TYPE_CHECKING

from pyrqlite._client_objects.client_query import ClientQueries, Fetched, searches_index
from pyrqlite._client_objects.client_state import state_of
from pyrqlite._client_objects.name_resolution import TEMP, Placement
from pyrqlite._client_objects.pushdown import push_down
from pyrqlite._client_objects.routing import client_cause, place
from pyrqlite._client_objects.server_behavior import with_text_patterns
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.implicit_transaction import in_own_transaction
from pyrqlite._plan.binding.statement_shape import begins_with_cte
from pyrqlite._plan.effects.change_counters import NO_ROWID
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.locked_subquery import query_of_tables
from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._plan.stable_column_names import arranged, rewrite
from pyrqlite._runtime.frames import warn
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import ParameterSet, ParameterSets
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind, parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite._transaction.statements.split_write import add_cursor_result
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, InvalidStatementError, NotReplicatedWarning

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox


class PrivateWrite:
    """Runs one statement that changes a TEMP object or an attached file."""

    def __init__(
        self, session: EngineSession, options: CallOptions, queries: ClientQueries
    ) -> None:
        self._session = session
        self._client = state_of(session)
        self._options = options
        self._queries = queries

    def run(
        self, write: Statement, parameter_sets: ParameterSets, placement: Placement
    ) -> Flow[CursorResult]:
        """Write to a TEMP table or an attached file.

        If the connection has an open transaction, the write becomes part of it.
        """
        session = self._session
        sandbox = self._client.open(self._session)

        self._check_writable(write, placement, sandbox)
        if isinstance(write.tree, tree.CreateTrigger) and placement.shared:
            raise NeedsServer(
                f"a TEMP trigger cannot use {min(placement.shared)}, which is not a TEMP or "
                "attached table"
            )

        if write.kind is StatementKind.MAINTENANCE:
            with sandbox.opening_files():
                sandbox.execute(write, parameter_sets[0], self._session.must_stop)
            return CursorResult()

        yield from self._follow_foreign_keys(sandbox)

        # `sqlite3` checks only the first keyword, so WITH ... INSERT does not begin a transaction.
        writes = write.is_dml
        if writes and session.mode.is_legacy:
            writes = not begins_with_cte(write)
        is_first = session.transaction is None
        transaction = session.for_statement(writes=writes)

        try:
            cursor_result = yield from self._run_dml(write, parameter_sets, sandbox)
        except Error as error:
            is_invalid = isinstance(error, InvalidStatementError)
            if write.is_dml and not is_invalid:
                session.state.changes = 0
            if transaction is not None:
                if transaction.joined and not sandbox.sqlite.in_transaction:
                    yield from transaction.resolve(error, {"ROLLBACK"})
                elif is_first and is_invalid:
                    transaction.discard()  # invalid SQL does not begin a transaction in sqlite3
            raise

        if write.is_dml and parameter_sets:
            session.state.record(cursor_result)
        return cursor_result

    def _check_writable(
        self, write: Statement, placement: Placement, sandbox: ConnectionSandbox
    ) -> None:
        """Raise an error if the connection is read-only.

        On the first write to an attached file, warn that the file is not replicated.
        """
        session = self._session
        target = placement.target or placement.private.get(write.tree)
        is_exempt = session.state.has_read_only_mode and target == TEMP
        if not is_exempt:
            session.check_writable()

        path = sandbox.files.get(target or "")
        if path and ("attached", path) not in session.database.warned:
            session.database.warned.add(("attached", path))
            warn(
                f"writes to the attached file {path} are not replicated: store the data in the "
                "main database, or back up the file separately",
                NotReplicatedWarning,
            )

    def _follow_foreign_keys(self, sandbox: ConnectionSandbox) -> Flow[None]:
        if self._session.foreign_keys is None and sandbox.has_foreign_keys:
            yield from current_schema(self._session)

        is_on = self._session.foreign_keys
        if bool(is_on) != sandbox.enforces_foreign_keys:
            sandbox.enforce_foreign_keys(bool(is_on))

    def _write_each(
        self, write: Statement, parameter_sets: ParameterSets, sandbox: ConnectionSandbox
    ) -> Flow[CursorResult]:
        """Run the write separately for each parameter set.

        Cluster rows are fetched again each time, because one write can change which rows the next
        one needs.
        """
        total = CursorResult(rowcount=0, total_changes=0, is_complete=True)
        state = self._session.state
        before = copy(state)
        try:
            for parameter_set in parameter_sets:
                cursor_result = yield from self._run_dml(write, [parameter_set], sandbox)
                add_cursor_result(total, cursor_result)
                state.record(cursor_result)  # the next write may read the counters
        finally:
            state.restore(before)  # the caller records the total
        return total

    def _run_dml(
        self, write: Statement, parameter_sets: ParameterSets, sandbox: ConnectionSandbox
    ) -> Flow[CursorResult]:
        """Fetch the cluster rows that a write needs, then run the write in the sandbox.

        The write runs once for each parameter set, and is atomic as a whole.
        """
        session = self._session
        placement = yield from place(self._session, self._client, write)
        schema = yield from self._queries.schema_for(placement)
        reads_cluster = schema is not None and not placement.shared.isdisjoint(schema.objects)
        locks = reads_cluster and write.locking.is_nested
        is_batch = len(parameter_sets) > 1 and (reads_cluster or write.has_returning)
        if is_batch or (locks and session.transaction is None):
            write_each = partial(self._write_each, write, parameter_sets, sandbox)
            return (yield from atomically(session, write_each))

        if schema is not None and locks:
            lock = query_of_tables(write, placement.shared & schema.objects.keys())
            yield from self._queries.send(lock, ())

        source = yield from self._source_on_server(write, parameter_sets, placement, schema)
        fetched: Fetched = []
        if parameter_sets and source is None:
            fetched = yield from self._queries.fetch(
                write, list(parameter_sets[0]), placement, schema, locks=False
            )

        can_cast = placement.target == TEMP and not searches_index(write, sandbox)
        if source is None and (placement.shared or can_cast):
            write = with_text_patterns(write, self._client.functions.names)

        yield from self._queries.find_rowid(sandbox)
        if session.transaction is not None:
            session.transaction.join(sandbox)

        # Without a schema, `loaded_tables` opens no savepoint, which several writes need.
        savepoint: AbstractContextManager[None] = nullcontext()
        if schema is None and len(parameter_sets) > 1:
            savepoint = sandbox.with_tables(None, (), keeps=True)

        with (
            savepoint,
            self._queries.loaded_tables(sandbox, placement, schema, fetched, keeps=True),
        ):
            if source is None:
                return self._run_write(write, parameter_sets, sandbox)
            return self._write_staged(write, parameter_sets[0], source, sandbox)

    def _source_on_server(
        self,
        write: Statement,
        parameter_sets: ParameterSets,
        placement: Placement,
        schema: Schema | None,
    ) -> Flow[CursorResult | None]:
        """Run the SELECT part of an INSERT or CREATE TABLE AS on the server, and return its result.

        This avoids the limits on fetching rows into the sandbox. Return None if the SELECT cannot
        be run separately on the server.
        """
        match write.tree:
            case (
                tree.Insert(with_=None, query=tree.Query() as root)
                | tree.CreateTableAs(if_not_exists=False, query=root)
            ) if len(parameter_sets) == 1 and placement.shared:
                query = parse_once(write.text_of(root))
            case _:
                return None

        if isinstance(write.tree, tree.Insert) and "last_insert_rowid" in operations_in(root):
            return None  # each inserted row changes its value

        # The rest of the write must not use any cluster table.
        cluster_tables = set(write.tree.walk(tree.TableRef)) - placement.private.keys()
        if schema is None or not cluster_tables.issubset(root.walk(tree.TableRef)):
            return None

        session = self._session
        values = parameter_sets[0]
        cause = yield from client_cause(session, query, self._options)
        if cause is None:
            return (yield from self._queries.send(query, values))

        query_placement = yield from place(session, self._client, query)
        return (
            yield from push_down(
                session, query, values, query_placement, schema, self._options, self._queries.send
            )
        )

    def _write_staged(
        self,
        write: Statement,
        values: ParameterSet,
        source: CursorResult,
        sandbox: ConnectionSandbox,
    ) -> CursorResult:
        root = write.tree
        assert isinstance(root, tree.Insert | tree.CreateTableAs)
        assert root.query is not None

        staged = sandbox.stage(len(source.columns or ()), source.rows)
        if isinstance(root, tree.Insert):
            insert = rewrite(write, [Edit(root.query.start, root.query.stop, staged)])
            return self._run_write(insert, [arranged(insert, values)], sandbox)

        # Compiling the query registers stubs for server-only functions.
        sandbox.copy.accepts(f"EXPLAIN {write.text_of(root.query)}")
        sandbox.execute(without_rows(write), values)
        table = write.text_of(root.name)  # an unqualified name resolves to TEMP first
        sandbox.execute(parse_once(f"INSERT INTO {table} {staged}"), ())
        return CursorResult()

    def _run_write(
        self, write: Statement, parameter_sets: ParameterSets, sandbox: ConnectionSandbox
    ) -> CursorResult:
        """Run a write in the sandbox, and return its rows, row counts and last inserted rowid."""
        sqlite = sandbox.sqlite
        cursor_result = CursorResult(is_complete=True)
        sandbox.follow(self._session, write)
        total_before = sqlite.total_changes()

        if len(parameter_sets) == 1:
            columns, cursor_result.rows = sandbox.execute(
                write, parameter_sets[0], self._session.must_stop
            )
            cursor_result.columns = columns or None
            count = sqlite.changes()
        else:
            count = sandbox.execute_many(write, parameter_sets, self._session.must_stop)

        if write.is_dml:
            cursor_result.rowcount = count
            cursor_result.changes = sqlite.changes()
            cursor_result.total_changes = sqlite.total_changes() - total_before
            if sqlite.last_insert_rowid() != NO_ROWID:
                cursor_result.lastrowid = sqlite.last_insert_rowid()
        return cursor_result


def atomically(
    session: EngineSession, write: Callable[[], Flow[CursorResult]]
) -> Flow[CursorResult]:
    """Call `write`, so that either all of its statements take effect or none do."""
    transaction = session.for_statement(writes=False)
    if transaction is None:
        return (yield from in_own_transaction(session, lambda _: write()))
    with transaction.all_or_nothing():
        return (yield from write())


def without_rows(create: Statement) -> Statement:
    """Add LIMIT 0 to a CREATE TABLE AS, so that it creates the same columns but no rows.

    >>> without_rows(parse("CREATE TABLE copy AS SELECT a FROM t")).text
    'CREATE TABLE copy AS  SELECT * FROM (SELECT a FROM t) LIMIT 0'
    """
    root = create.tree
    assert isinstance(root, tree.CreateTableAs)

    head = create.text[: root.query.start]
    return parse_once(f"{head} SELECT * FROM ({create.text_of(root.query)}) LIMIT 0")
