"""Run a query on a node, and return exactly the values that SQLite has.

rqlite's JSON does not preserve every value and type. So a SELECT is "packed": wrapped in SQL that makes SQLite
encode its rows (`_plan/packing/packed_query.py`). If the wrapper does not fit the columns or the server's
version, the query is sent again with another. A PRAGMA or EXPLAIN cannot be wrapped, and comes in rqlite's own
encoding.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Any

from pyrqlite import _monotonic
from pyrqlite._database.reads.snapshot import Snapshot, StatementSender
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.database import Database
from pyrqlite._database.state.session import (
    CallOptions,
    CursorResult,
    Replica,
    Session,
    send_query,
    send_statements,
)
from pyrqlite._database.system_tables import version_table
from pyrqlite._plan.binding.result_columns import ManyKeys
from pyrqlite._plan.packing.packed_query import RELOAD_SCHEMA, OldSchema, PackedRead, WrongForm
from pyrqlite._plan.plan import ReadPlan
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY
from pyrqlite._protocol.endpoints import as_transaction
from pyrqlite._protocol.messages import (
    BatchResult,
    WireResult,
    WireStatement,
    decode_rows,
    dumps,
    loads,
    wire_statement,
)
from pyrqlite._protocol.spool import SpooledStatement
from pyrqlite._sql.pragma import pragma_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import ParameterizedStatement, StatementKind
from pyrqlite._transport.sans_io import Flow, Request, RequestKind, Response, ResponseSplitter
from pyrqlite.errors import DatabaseError, InternalError, NotSupportedError, ProgrammingError

# Concurrent lookups by key are merged into one query (`_database/group_commit.py`).
#
# That is only for a query that finds at most one row, by an index, and computes nothing, so none delays another.
# Each member gets the response that it would have got alone. If anything fails, all are sent alone.

# While fewer reads by key are under way, another one goes at once, and alone.
MAX_UNMERGED_READS = 4


class SharedRead:
    """A lookup by key that can be merged with concurrent ones of the same `sender` and `form`."""

    __slots__ = ("_before", "_form", "_values", "kind")

    def __init__(
        self, sender: Hashable, form: ManyKeys, wire_statements: Sequence[WireStatement]
    ) -> None:
        self._before, self._values = wire_statements[:-1], wire_statements[-1][1:]
        self._form = form
        self.kind: Hashable = (sender, form, *self._before)

    def merge(
        self, parts: Sequence[SharedRead], request: Request
    ) -> tuple[Request, ResponseSplitter]:
        """Return one request for these parts, and how to split its response."""
        query: list[Any] = [self._form.query(len(parts))]
        for part in parts:
            query += part._values
        merged = request._replace(body=dumps([*self._before, query]))
        return merged, partial(_split, len(parts))


def _split(count: int, response: Response) -> Sequence[Response | None]:
    """Return the response of each member; None for all unless the query has succeeded."""
    try:
        *before, result = loads(response.body)["results"]
        version, *rows = result["values"]
    except (ValueError, TypeError, KeyError):
        return [None] * count
    if response.status != 200 or "error" in result or len(rows) != count:
        return [None] * count
    shares = []
    for row in rows:
        values = [version] if row == [None] else [version, row]
        body = dumps({"results": [*before, {"values": values}]})
        shares.append(Response(200, response.headers, body, response.node))
    return shares


def read(
    session: Session,
    query: ParameterizedStatement,
    options: CallOptions,
    snapshot: Snapshot | None = None,
) -> Flow[CursorResult]:
    """Return the exact rows of a SELECT or VALUES, from the local replica or from a node.

    The queries of `snapshot` run in the same snapshot, and it receives their results.
    """
    if options.at_least is None and session.database.replica is None:
        return _read_at_node(session, query, options, snapshot)
    return _read_recent(session, query, options, snapshot)


def _read_recent(
    session: Session, query: ParameterizedStatement, options: CallOptions, snapshot: Snapshot | None
) -> Flow[CursorResult]:
    """Read from the local file or from a node, if that has the writes that the read must see."""
    replica: Replica | None = session.database.replica
    if replica is not None:
        if options.allows_replica and snapshot is None:
            found = yield from replica.read(session, query, options)
            if found is not None:
                return found
        options = replica.options_for_node(session, options)
    return (yield from _read_not_older(session, query, options, snapshot, _read_at_node))


def _read_not_older(
    session: Session,
    query: ParameterizedStatement,
    options: CallOptions,
    snapshot: Snapshot | None,
    reader: Callable[
        [Session, ParameterizedStatement, CallOptions, Snapshot | None], Flow[CursorResult]
    ],
) -> Flow[CursorResult]:
    """Return what `reader` returns from a node that has applied the write of `options.at_least`."""
    if session.database.replica is not None and (snapshot is None or not snapshot.wire_statements):
        stored = yield from session.database.replica.offline_result(
            session, query.statement.text, options
        )
        if stored is not None:
            return decode(stored)
    if options.at_least is None:
        return (yield from reader(session, query, options, snapshot))
    if snapshot is None or not snapshot.wire_statements:
        snapshot = Snapshot([version_table.CLOCK])
    clock = session.database.clock
    try:
        cursor_result = yield from reader(session, query, options, snapshot)
    except DatabaseError:  # perhaps because of what the node has not applied yet
        if not snapshot.results or clock.read(snapshot.results[0]) >= options.at_least:
            raise
    else:
        if clock.read(snapshot.results[0]) >= options.at_least:
            return cursor_result
    # A new leader may not have applied the write either: at this level it does that first.
    options = options.replace(level="linearizable", freshness=None, freshness_strict=False)
    return (yield from reader(session, query, options, snapshot))


def send_read(
    session: Session, options: CallOptions, wire_statements: Sequence[WireStatement]
) -> Flow[BatchResult]:
    """Send queries for one snapshot to the node that the options ask for."""
    endpoint = options.read_endpoint
    if len(wire_statements) > 1:
        endpoint = as_transaction(endpoint)
    return send_statements(session, endpoint, wire_statements, options.timeout, options.read_kind)


def _read_at_node(
    session: Session, query: ParameterizedStatement, options: CallOptions, snapshot: Snapshot | None
) -> Flow[CursorResult]:
    database = session.database
    cache = database.schema_cache
    is_fresh = _monotonic.now() < cache.expires_at
    # A read that any node may answer must work without a leader, which loading the schema needs.
    if (
        not is_fresh
        and options.read_kind is RequestKind.READ
        and ReadPlan.of(query.original, None).shows_columns
    ):
        is_fresh = (yield from current_schema(session)) is not None
    packed = _packed(database, query, cache.schema if is_fresh else None)
    while True:
        try:
            if snapshot or not (packed.is_by_key and database.capabilities.has_exact_json_reals):
                send, spools = partial(send_read, session, options), options.batch_rows > 0
                return (yield from read_rows(session, query, send, snapshot, packed, spools=spools))
            wire_statements = [wire_statement(packed.text, query.values)]
            share, under_way, own = None, database.reads_by_key, id(wire_statements)
            if len(under_way) >= MAX_UNMERGED_READS and packed.many is not None:
                share = partial(SharedRead, (database, options.timeout), packed.many)
            try:
                under_way.add(own)
                batch_result = yield from send_statements(
                    session,
                    options.read_endpoint,
                    wire_statements,
                    options.timeout,
                    options.read_kind,
                    share,
                )
            finally:
                under_way.discard(own)
            if not database.capabilities.has_exact_json_reals:
                continue  # only this answer has shown that a node is old
            rows = packed.rows_by_key(batch_result.results[0])
            return CursorResult(packed.described, rows, len(rows))
        except WrongForm as wrong:
            packed = _other_form(database, query, packed, wrong)
        except OldSchema:
            if options.read_kind.needs_leader:
                cache.expire()
            elif packed.columns is not None:  # this node may count versions in its own way
                database.width(hash(query.statement.text)).columns = len(packed.columns.packings)
            packed = _packed(database, query, None, asks=True)
        except ProgrammingError as error:
            # A node that has just started may not know its tables yet. The level none asks for what the node has.
            if "no such table" not in str(error) or options.level in ("none", "strong"):
                raise
            options = options.replace(level="strong", freshness=None, freshness_strict=False)


def _packed(
    database: Database[Replica],
    query: ParameterizedStatement,
    schema: Schema | None,
    asks: bool = False,
) -> PackedRead:
    """Return the packed form of a query. With `asks`, the request also asks the server for the columns."""
    width = database.width(hash(query.statement.text)).columns
    capabilities = database.capabilities
    # The first read expects a new server. `read_rows` repeats it if that was wrong.
    is_old = capabilities.sqlite_version is not None and not capabilities.has_exact_json_reals
    plan = ReadPlan.of(query.original, schema)
    if width is None and query.statement is query.original and not (asks or is_old):
        return plan.usual_form
    return plan.packed(query.statement, width, asks, is_old)


def _other_form(
    database: Database[Replica], query: ParameterizedStatement, tried: PackedRead, wrong: WrongForm
) -> PackedRead:
    """Return the form that a query needs, and remember its width."""
    database.width(hash(query.statement.text)).columns = wrong.width
    return PackedRead(query, None, wrong.width, wrong.packing, long_reals=tried.long_reals)


def writing_query_error() -> NotSupportedError:
    """Return the error for a query that calls a function that writes."""
    return NotSupportedError(
        "this query calls a function that writes, and rqlite does not keep the writes of a query: nothing was "
        "applied. Run it with executescript(), which commits first and shows no result"
    )


def last_write(session: Session) -> Flow[int]:
    """Return the time of the last write to the database, for the option `at_least`."""
    batch_result = yield from send_query(session, [version_table.CLOCK], "linearizable")
    return session.database.clock.read(batch_result.results[0])


def read_rows(
    session: Session,
    query: ParameterizedStatement,
    send: StatementSender,
    snapshot: Snapshot | None = None,
    read: PackedRead | None = None,
    *,
    spools: bool = False,
) -> Flow[CursorResult]:
    """Return the rows of a query that is sent by `send`, exact. If it `spools`, many rows stay in a file."""
    database = session.database
    read = read or _packed(database, query, None, asks=True)
    capabilities = database.capabilities
    errors = "surrogateescape" if session.has_text_factory else "strict"
    for _ in range(5):
        wire_statements = read.wire_statements(query.values)
        if spools and read.is_by_column:
            wire_statements[-1] = SpooledStatement(wire_statements[-1])
        is_first = capabilities.sqlite_version is None
        if is_first:
            wire_statements.append(CAPABILITIES_QUERY)
        if snapshot is None:
            results: Sequence[WireResult] = (yield from send(wire_statements)).results
        elif (
            read.is_by_key
            and len(wire_statements) == len(snapshot.wire_statements) == 1
            and database.clock.latest
        ):
            results = yield from snapshot.send_by_key(send, wire_statements[0])
        else:
            results = yield from snapshot.send(send, wire_statements)
        if is_first and len(results) == len(wire_statements):  # a dry run ends at an error
            *results, found = results
            capabilities.record_result(found)
        if not (read.long_reals or capabilities.has_exact_json_reals):
            read = PackedRead(query, read.columns, read.width, read.packing, long_reals=True)
            continue
        try:
            described, rows = read.unpack_results(results, errors)
            return CursorResult(described, rows, len(rows))
        except WrongForm as wrong:
            read = _other_form(database, query, read, wrong)
    raise InternalError(
        "the columns of a query changed with every attempt to read it: run it again"
    )


def read_plain(
    session: Session,
    query: ParameterizedStatement,
    options: CallOptions,
    snapshot: Snapshot | None = None,
) -> Flow[CursorResult]:
    """Return the rows of a PRAGMA or EXPLAIN, which cannot be packed."""
    return _read_not_older(session, query, options, snapshot, _read_plain_at_node)


def _read_plain_at_node(
    session: Session, query: ParameterizedStatement, options: CallOptions, snapshot: Snapshot | None
) -> Flow[CursorResult]:
    # Only the server's parser recognizes an EXPLAIN.
    is_explain = query.statement.kind is StatementKind.EXPLAIN
    endpoint = options.read_endpoint._replace(is_transaction=True, is_parsed=is_explain)
    text = query.statement.text
    if (
        query.statement.kind is StatementKind.PRAGMA
        and pragma_name(query.statement) == "journal_mode"
    ):
        text = "SELECT * FROM pragma_journal_mode"  # older servers take the PRAGMA for a write
    # PRAGMA index_list and its like do not notice by themselves that the schema has changed.
    wire_statements = [RELOAD_SCHEMA, wire_statement(text, query.values)]
    send = partial(
        send_statements, session, endpoint, timeout=options.timeout, kind=options.read_kind
    )
    results = yield from (snapshot or Snapshot()).send(send, wire_statements)
    return decode(results[-1])


def decode(result: WireResult) -> CursorResult:
    """Convert a result in rqlite's own encoding to rows. Raises the statement's error."""
    result.check()
    if result.columns is None:
        return CursorResult()
    rows = decode_rows(result)
    return CursorResult(list(zip(result.columns, result.types, strict=True)), rows, len(rows))
