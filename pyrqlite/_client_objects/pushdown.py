"""Push a query that uses client objects down to the server, so that only its result is transferred.

Small TEMP tables are inlined into the query, and client functions in the select list are applied to
the server's result. Queries that cannot be handled this way run in the sandbox on fetched rows.
"""

from collections.abc import Callable, Sequence

from pyrqlite._client_objects.client_state import state_of
from pyrqlite._client_objects.inlined_tables import inline_tables
from pyrqlite._client_objects.name_resolution import Placement
from pyrqlite._client_objects.prefetch_plan import is_fetched_by_keys, uses_time_zone
from pyrqlite._client_objects.projection import CannotPushDown, Projection
from pyrqlite._client_objects.routing import client_cause, operations_of, with_views
from pyrqlite._client_objects.server_behavior import with_text_patterns
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._plan.packing.packed_query import check_strings
from pyrqlite._plan.stable_column_names import arranged
from pyrqlite._protocol.error_mapping import MATH_FUNCTIONS
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError
from pyrqlite.types import Value


def push_down(
    session: EngineSession,
    query: Statement,
    parameters: Sequence[Value],
    placement: Placement,
    schema: Schema,
    options: CallOptions,
    send: Callable[[Statement, Sequence[Value]], Flow[CursorResult]],
) -> Flow[CursorResult | None]:
    """Run a query on the server and return its result, or None if it must run in the sandbox.

    The query must use numbered placeholders.
    """
    client = state_of(session)
    values = list(parameters)
    roots = with_views([query.tree], schema)
    operations = operations_of(roots, schema)

    if not isinstance(query.tree, tree.Query) or query.calls_state:
        return None
    if client.authorizer is not None or placement.catalogs:
        return None
    if operations & session.database.capabilities.overridden:
        return None
    if any(uses_time_zone(root, values) for root in roots):
        return None

    # Fetching by unique key is cheap, and keeps the transaction's read set small.
    if is_fetched_by_keys(query, values, schema, placement):
        return None

    names = client.names | MATH_FUNCTIONS
    sandbox = client.open(session)
    try:
        sent = query
        if placement.private:
            sent = inline_tables(query, values, placement, sandbox)

        projection = None
        if names & operations:
            projection = Projection(sent, names, client.functions)
            sent = projection.for_server

        if (yield from client_cause(session, sent, options)):
            return None

        with sandbox.with_tables(schema, placement.shared):
            columns = sandbox.compile(query)
        cursor_result = yield from send(sent, values)
    except CannotPushDown, NotSupportedError:
        return None
    except DatabaseError as error:
        if error.sqlite_errorname != "SQLITE_ERROR":
            raise
        return None  # the server may lack a function, or fail on an input that CASE would skip

    if projection is not None:
        cursor_result = _project(session, projection, cursor_result, values)
    if len(cursor_result.columns or ()) != len(columns):
        return None  # a concurrent schema change altered the expansion of `*`
    return CursorResult(columns, cursor_result.rows, len(cursor_result.rows))


def _project(
    session: EngineSession,
    projection: Projection,
    server_result: CursorResult,
    values: Sequence[Value],
) -> CursorResult:
    """Evaluate the client-side select list for each row in the server's result."""
    client = state_of(session)
    described = server_result.columns or []
    column_names = [name for name, _ in described]
    places = [column_names.index(name) for name in projection.input_names]

    inputs = [[row[place] for place in places] for row in server_result.rows]
    if session.has_text_factory:
        check_strings(inputs)  # invalid UTF-8 cannot be loaded into the sandbox

    sandbox = client.open(session)
    with sandbox.with_tables(None, ()):
        staged = sandbox.stage(len(places), inputs)
        query = projection.for_server.variant(f"SELECT {projection.select_list} FROM ({staged})")
        query = with_text_patterns(query, client.functions.names)
        columns, results = sandbox.execute(query, arranged(query, values), session.must_stop)

    rows = [
        tuple(projection.merge(row, places, result))
        for row, result in zip(server_result.rows, results, strict=True)
    ]
    return CursorResult(projection.merge(described, places, columns), rows)
