"""Run statements inside a transaction.

A read is an ordinary one. If the transaction has written to the same rows before, the read follows these writes in
a dry run. The history records each result with the regions that it depends on. The commit validates them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from pyrqlite._engine.prepare import Prepared, Rows, prepare
from pyrqlite._engine.read import Snapshot, decode, read, read_plain, read_rows
from pyrqlite._engine.schema import current_schema
from pyrqlite._engine.session import CallOptions, Outcome, Session
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.lock_queue import WHOLE_DATABASE
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.steps import Observation, ObservedRows
from pyrqlite._engine.transaction.transaction import Transaction
from pyrqlite._engine.transaction.write import write_in
from pyrqlite._plan.access import ONLY_SCHEMA, FindAccess, access_of_many
from pyrqlite._plan.columns import HEX, with_long_reals
from pyrqlite._plan.determinism.calls import calls_in
from pyrqlite._plan.determinism.defaults import query_with_random_default
from pyrqlite._plan.packed_read import columns_query, unpack_columns
from pyrqlite._plan.regions import ANYTHING, Region
from pyrqlite._protocol.messages import Result, item
from pyrqlite._sql.ddl import query_of_create
from pyrqlite._sql.pragma import PragmaKind, pragma_kind, sees_writes, shows_schema
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Query, Statement, StatementKind, cached, parse
from pyrqlite._transport.io import Flow, RequestKind
from pyrqlite.errors import DatabaseError, NotSupportedError, OperationalError


def execute_in(
    session: Session,
    transaction: Transaction,
    statement: Statement,
    rows: Rows,
    options: CallOptions,
) -> Flow[Outcome]:
    """Run one statement as part of a transaction."""
    transaction.check_usable()
    if options.queue:
        raise NotSupportedError(
            "a queued write cannot be part of a transaction: use an autocommit connection"
        )
    yield from _lock_first(session, transaction, statement)
    schema = yield from _schema(session, transaction, statement)
    kind = statement.kind
    if kind is StatementKind.EMPTY:
        return Outcome()
    is_plain = kind is StatementKind.EXPLAIN or (
        kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.READ
    )
    if kind is StatementKind.READ or is_plain:
        prepared = yield from prepare(session, statement, rows, options, schema, constant=True)
        show = _read_plain if is_plain else _read
        return (yield from show(session, transaction, prepared, options))
    if statement.verb == "VACUUM":
        raise OperationalError("cannot VACUUM from within a transaction")
    query = None if any(rows) else query_with_random_default(statement, schema)
    if query is not None:
        # It would be refused. But the migrations of a new database copy no rows, and so need no DEFAULT.
        found = yield from execute_in(
            session, transaction, parse(f"SELECT EXISTS ({query})"), [()], options
        )
        if not found.rows[0][0]:
            session.state.changes = 0
            return Outcome(rowcount=0)
    earlier_writes = len(transaction.history.writes)
    outcome = yield from write_in(session, transaction, statement, rows, options, schema)
    _note_told(transaction, earlier_writes, outcome)
    return outcome


def _note_told(transaction: Transaction, earlier_writes: int, outcome: Outcome) -> None:
    """Record the outcome of a write, wherever it came from. `executemany` without rows adds no write."""
    history = transaction.history
    if len(history.writes) > earlier_writes and history.writes[-1].is_observed:
        history.note_told([(outcome.rowcount, outcome.lastrowid), *outcome.rows])


def _lock_first(session: Session, transaction: Transaction, statement: Statement) -> Flow[None]:
    """Wait for other transactions before this statement, if that is better than a conflict with them.

    Writers wait for each other if the connection is like one of `sqlite3`. Others lock what the last transaction
    had a conflict about, unless the application locks something: a transaction has one lock.
    """
    if session.mode.like_sqlite3:
        writes = statement.kind in (StatementKind.WRITE, StatementKind.DEFINITION)
        if writes or statement.locks or session.has_conflicted:
            yield from transaction.lock.acquire(frozenset({WHOLE_DATABASE}))
    elif (
        session.contended_names
        and not transaction.history.observations
        and not transaction.history.writes
    ):
        names, session.contended_names = session.contended_names, frozenset()
        if not statement.locks:
            yield from transaction.lock.acquire(names)


def _schema(
    session: Session, transaction: Transaction, statement: Statement
) -> Flow[Schema | None]:
    """Return the schema that the statement needs. Only some need the one after the transaction's own DDL."""
    if transaction.history.changes_schema and not (
        _ignores_schema(statement)
        or (transaction.copy is not None and transaction.copy.knows(statement))
    ):
        return (yield from transaction.own_schema())
    if statement.kind is StatementKind.DEFINITION and not (
        transaction.history.observations or transaction.history.writes
    ):
        # The commit compares it with what the names meant before, so it must not be an old one.
        session.database.expire_schema()
    schema = yield from current_schema(session)
    if schema is not None:
        transaction.history.note_schema(schema, session.database.schema_cache.time_of(schema))
    return schema


def _ignores_schema(statement: Statement) -> bool:
    """Return whether no table matters to the statement: it is a PRAGMA, or DDL that copies no rows."""
    if statement.kind is StatementKind.DEFINITION:
        return query_of_create(statement) is None
    return statement.kind is StatementKind.PRAGMA


# Reads


def _read(
    session: Session, transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[Outcome]:
    query = Query(prepared.original, prepared.statement, prepared.values)
    is_observed = transaction.history.isolation is Isolation.SERIALIZABLE or prepared.original.locks
    find_access = partial(access_of_many, prepared.completed, prepared.given)
    access = find_access(prepared.schema)
    if prepared.original.locks:
        yield from transaction.lock.acquire(
            access.read_set - {Region.unspecified_rows(table) for table in access.tables},
        )
    keys = [] if access.keys is None else [access.keys]
    items = [versions.CLOCK, *keys] if is_observed or (keys and transaction.history.writes) else ()
    # Who has a lock has to see what its last owner has written.
    allows_local = (
        transaction.history.isolation is Isolation.SERIALIZABLE
        and not transaction.history.writes
        and transaction.lock.holder is None
    )
    snapshot = Snapshot(items, access if allows_local and ANYTHING not in access.read_set else None)
    is_changed = transaction.history.has_changed(access.read_set)
    try:
        if not is_changed:
            try:
                outcome = yield from _read_stored(
                    session, transaction, read, query, options, snapshot
                )
            except DatabaseError:
                # The transaction may have replaced the value that the query fails for.
                is_changed = bool(snapshot.answered) and transaction.history.has_changed(
                    access.wide
                )
                if not is_changed:
                    raise
            if keys and transaction.history.writes and not is_changed:
                is_changed = transaction.history.has_changed(
                    access.with_keys(snapshot.results[1].check().values)
                )
        if is_changed:
            run = transaction.run_after_writes
            outcome = yield from read_rows(session, query, run, snapshot)
    except DatabaseError as error:
        if is_observed and any(result.error for _, result in snapshot.answered):
            observation = _answer_in(
                session, transaction, prepared, find_access, snapshot, is_changed
            )
            transaction.history.add_error(observation, error)
        raise
    if is_observed:
        long_reals = not session.database.capabilities.has_exact_json_reals
        again = _repetition(query.statement, len(outcome.columns or ()), long_reals)
        observation = Observation(
            query.original.text,
            find_access,
            access,
            snapshot.results[1].values if keys else (),
            session.database.clock.read(snapshot.results[0]),
            outcome.rows,
            [*keys, item(again.text, query.values)],
            again.read,
            transaction.history.items if is_changed else None,
            is_ordered=again.is_ordered,
            is_random=again.is_random,
            times=snapshot.times,
        )
        transaction.history.add_read(observation)
        if prepared.schema is not None and transaction.history.isolation is Isolation.SERIALIZABLE:
            transaction.history.own.note_rows(
                prepared.original, prepared.given[0], prepared.schema, outcome.rows
            )
    return outcome


def _read_stored(
    session: Session,
    transaction: Transaction,
    reader: Callable[[Session, Query, CallOptions, Snapshot], Flow[Outcome]],
    query: Query,
    options: CallOptions,
    snapshot: Snapshot,
) -> Flow[Outcome]:
    """Run a query without the writes of the transaction."""
    if session.has_conflicted:  # a follower may be late, and cause the same conflict again
        options = options.replace(level="strong", freshness=None, freshness_strict=False)
    try:
        return (yield from reader(session, query, options, snapshot))
    finally:
        if snapshot.answered:
            if not options.read_kind.led:
                transaction.history.note_follower_read()
            if snapshot.results and options.read_kind is RequestKind.READ:
                _check_version(session, snapshot.results[0])


def _check_version(session: Session, clock: Result) -> None:
    """Let the cached schema expire if the leader has another version of it."""
    cache = session.database.schema_cache
    if (
        clock.error is None
        and cache.schema is not None
        and clock.values[0][1] != cache.schema.version
    ):
        cache.expire()


class _Repetition(NamedTuple):
    """The query that returns the same rows again, whatever they contain, and how to read and compare them."""

    text: str
    read: Callable[[Sequence[Result]], ObservedRows]
    is_ordered: bool
    is_random: bool


@cached
def _repetition(statement: Statement, width: int, long_reals: bool) -> _Repetition:
    def unpack(results: Sequence[Result]) -> ObservedRows:
        return unpack_columns(results[-1].check().values[0], [("", "")] * width)

    is_random = calls_in(statement).is_random
    is_ordered = statement.find("ORDER") is not None and not is_random
    packing = with_long_reals(HEX) if long_reals else HEX
    return _Repetition(columns_query(statement, (packing,) * width), unpack, is_ordered, is_random)


def _read_plain(
    session: Session, transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[Outcome]:
    """Run PRAGMA or EXPLAIN, after the transaction's own writes if these matter."""
    statement = prepared.statement
    query = Query(prepared.original, statement, prepared.values)
    # Checks such as foreign_key_check read all tables: to validate them, a migration would stop all writers.
    is_observed = transaction.history.isolation is Isolation.SERIALIZABLE and shows_schema(
        statement
    )
    snapshot = Snapshot([versions.CLOCK] if is_observed else ())
    is_changed = transaction.history.changes_schema or bool(
        transaction.history.writes and sees_writes(statement)
    )
    if is_changed:
        run = transaction.run_after_writes
        [result] = yield from snapshot.send(run, [item(statement.text, prepared.values)])
        outcome = decode(result)
    else:
        outcome = yield from _read_stored(
            session, transaction, read_plain, query, options, snapshot
        )
    if is_observed:
        transaction.history.add_read(
            _answer_in(session, transaction, prepared, lambda _: ONLY_SCHEMA, snapshot, is_changed)
        )
    return outcome


def _answer_in(
    session: Session,
    transaction: Transaction,
    prepared: Prepared,
    find_access: FindAccess,
    snapshot: Snapshot,
    is_changed: bool,
) -> Observation:
    """Return an error or the rows of a PRAGMA as an observation, which the same statements can repeat."""
    items, results = zip(*snapshot.answered, strict=True)
    return Observation(
        prepared.original.text,
        find_access,
        find_access(prepared.schema),
        (),
        session.database.clock.read(snapshot.results[0]),
        _errors_or_rows(results),
        items,
        _errors_or_rows,
        transaction.history.items if is_changed else None,
    )


def _errors_or_rows(results: Sequence[Result]) -> ObservedRows:
    errors = [(result.error,) for result in results if result.error is not None]
    return errors or [*map(tuple, results[-1].values)]
