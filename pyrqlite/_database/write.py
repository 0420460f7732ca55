"""Apply a write outside of transactions: choose keys, prepare, make a batch, send it, read its results."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from pyrqlite._database import database_name, versions
from pyrqlite._database.batch import make_batch
from pyrqlite._database.locks import Lock
from pyrqlite._database.prepare import Prepared, Rows, prepare
from pyrqlite._database.reservations import (
    KeyTakenError,
    avoid_reserved_keys,
    check_key_taken,
)
from pyrqlite._database.schema import (
    current_schema,
    expected_definitions,
    expire_after_ddl,
    has_changed,
)
from pyrqlite._database.send_write import (
    MOST_PREPARATIONS,
    LockedError,
    NewerError,
    OldSchemaError,
    checked_notes,
    retry_missing_table,
    schema_keeps_changing,
    send_write,
)
from pyrqlite._database.session import CallOptions, Outcome, Session, send_query, send_repeatable
from pyrqlite._database.write_request import may_join
from pyrqlite._plan.access import (
    DEFINITION,
    UNKNOWN,
    Access,
)
from pyrqlite._plan.counts import NO_ROWID
from pyrqlite._plan.definitions import Fingerprint
from pyrqlite._plan.driver_tables import ROW_KEYS, VERSIONS
from pyrqlite._plan.key_uses import may_use_keys
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.regions import SCHEMA, Region
from pyrqlite._plan.settings import refuse_other_effect
from pyrqlite._protocol.endpoints import EXECUTE, EXECUTE_RETURNING, Endpoint
from pyrqlite._protocol.messages import Answer, Item, Result, first_error, item
from pyrqlite._sql.ddl import no_effect_query
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError, OutcomeUnknownError, ProgrammingError

_MISSING = ("no such column", "has no column named", "no such table")


class KeysOffError(Exception):
    """A write with RETURNING needs foreign keys off: nothing was applied."""


def write(
    session: Session, statement: Statement, rows: Rows, options: CallOptions
) -> Flow[Outcome]:
    """Apply an INSERT, REPLACE, UPDATE or DELETE once for each row of values: for all of them, or for none.

    Raises KeysOffError if it has RETURNING and needs foreign keys off: only a transaction can do both.
    """
    if not rows:
        return Outcome(rowcount=0)
    database, is_schema_new = session.database, False
    for _ in range(MOST_PREPARATIONS):
        try:
            plan = WritePlan.of(statement, (yield from current_schema(session)))
            if session.state.foreign_keys is False and may_use_keys([statement], plan.schema):
                if statement.has_returning and not options.queue:
                    raise KeysOffError
                options = options.replace(has_keys_off=True)
            return (yield from _attempt(session, plan, rows, options))
        except KeyTakenError as taken:
            database.row_keys.clear()
            failure = taken.error
        except NewerError:
            database.expire_schema()
            is_schema_new, failure = True, schema_keeps_changing()
        except ProgrammingError as error:
            # The driver may have added a name from an old schema. With a new one, it is the application's mistake.
            may_be_old = not is_schema_new and database.schema_cache.schema is not None
            if not (may_be_old and any(text in str(error) for text in _MISSING)):
                raise
            database.expire_schema()
            is_schema_new, failure = True, error
    raise failure


def _attempt(session: Session, plan: WritePlan, rows: Rows, options: CallOptions) -> Flow[Outcome]:
    """Apply a write as the cached schema demands."""
    if session.state.settings:  # this may be a newer schema than the one that was checked
        refuse_other_effect(plan.statement, plan.schema, session.state.settings)
    # Once the table of reserved keys exists, inserts have to avoid those.
    expected = expected_definitions(plan.schema, plan.asserted_names | {ROW_KEYS})
    # Nobody would hear that the assertion of a queued write has failed.
    if options.queue and (yield from has_changed(session, expected)):
        raise OldSchemaError
    keyed = yield from avoid_reserved_keys(session, plan, rows, is_queued=bool(options.queue))
    prepared = prepare(session, keyed.plan, keyed.rows, options)
    access = prepared.completed.access_for(prepared.given)
    batch = yield from make_batch(session, prepared, options, keyed.unkeyed)
    counts = plan.counts
    batch.makes_rowid = counts.may_insert and not (options.queue or batch.returns_rows)
    endpoint = EXECUTE_RETURNING if batch.returns_rows else EXECUTE
    try:
        answer = yield from send_with_versions(
            session,
            batch.items,
            options,
            access,
            plan.schema,
            endpoint,
            makes_rowid=batch.makes_rowid,
            resets_rowid=batch.makes_rowid and counts.is_ambiguous,
            begins_with_write=True,
            expected=None if options.queue else expected,
            joins=options.freeze and not (options.queue or batch.returns_rows),
        )
        results = answer.results
        if batch.returns_rows and session.options.exactly_once:
            _check_rows_arrived(results[0].check())
        outcome = Outcome() if options.queue else batch.outcome(results)
    except DatabaseError as error:
        check_key_taken(keyed, error)
        raise
    if outcome.rowcount >= 0 and len(batch.items) == len(rows) > 1:
        outcome.changes = results[-1].rows_affected
    outcome.infer_changes(counts, len(rows))
    if outcome.lastrowid == NO_ROWID:
        outcome.lastrowid = None
    else:
        outcome.infer_rowid(counts)
    return outcome


def _check_rows_arrived(result: Result) -> None:
    """Raise OutcomeUnknownError if this result of a RETURNING has only the counts that were stored with its key."""
    if result.columns is not None:
        return
    error = OutcomeUnknownError(
        "the write was applied, but the answer with the rows of its RETURNING was lost: "
        "do not repeat it, read them by a SELECT"
    )
    error.applied = True
    raise error


def change_database(session: Session, prepared: Prepared, options: CallOptions) -> Flow[Outcome]:
    """Apply DDL, maintenance or a PRAGMA. These do not depend on the cached schema, and may change anything."""
    statement = prepared.statement
    if statement.verb == "VACUUM":
        lock = Lock(session)
        yield from lock.release_after(_vacuum(session, lock, statement.text))
        return Outcome()
    items = [item(statement.text, prepared.values)]
    answer = yield from send_with_versions(
        session,
        items,
        options,
        DEFINITION,
        None,
        begins_with_write=False,
        unless=no_effect_query(statement),
    )
    check_all(answer.results)
    if statement.kind is StatementKind.DEFINITION:
        yield from expire_after_ddl(session)
    return Outcome()


def _vacuum(session: Session, lock: Lock, text: str) -> Flow[None]:
    """Send a VACUUM, which may give rows another rowid. It cannot be in a transaction, so no gate would stop it."""
    yield from lock.wait_for_turn()
    notes = versions.watermark_and_record(session.database.clock, UNKNOWN.write_set)
    answer = yield from send_repeatable(session, [text, *notes])
    session.database.record_write(None)
    check_all(answer.results)


def check_all(results: Sequence[Result]) -> None:
    """Raise the error of the first statement that failed, if one did."""
    error = first_error(results)
    if error is not None:
        raise error


def send_with_versions(
    session: Session,
    items: list[Item],
    options: CallOptions,
    access: Access,
    schema: Schema | None,
    endpoint: Endpoint = EXECUTE,
    *,
    begins_with_write: bool,
    makes_rowid: bool = False,
    resets_rowid: bool = False,
    expected: Fingerprint | None = None,
    waits: bool = True,
    unless: str | None = None,
    joins: bool = False,
) -> Flow[Answer]:
    """Send writes in one request that also raises the versions of their write set, for open transactions to see.

    If it `waits`, it waits for a transaction that has locked the database. But if the query `unless` is true then,
    it has nothing to do, and its answer has no results. If it `joins`, each item is one INSERT, UPDATE or DELETE,
    and they may go in a group.

    Raises NewerError, with nothing applied, if `schema` is not the current one.
    """
    if options.has_keys_off:
        if options.queue or not options.freeze:
            raise NotSupportedError(
                "foreign keys cannot be off for a write with `queue` or without `freeze`: "
                "execute PRAGMA foreign_keys = ON"
            )
        endpoint = endpoint._replace(has_keys_off=True)
    if not options.freeze:
        endpoint = endpoint._replace(is_rewritten=True)
    if options.queue:
        endpoint = endpoint._replace(is_queued=True, waits=bool(options.wait))
    time = session.database.schema_cache.time_of(schema)
    relies_on_schema = schema is not None and SCHEMA not in access.write_set
    asserted = {SCHEMA: time} if relies_on_schema and not options.queue else {}
    write_set, inserted = access.write_set, access.inserted
    if options.queue and inserted is not None:
        # The note also follows an INSERT that has failed. The last rowid then differs between nodes.
        write_set, inserted = write_set | {Region.unspecified_rows(inserted)}, None

    def send(turn: int | None) -> Flow[Answer]:
        checks_gate = waits and turn is None and not options.queue
        notes = checked_notes(session, write_set, asserted, inserted, waits=checks_gate)
        if options.queue:  # it is applied even if its notes fail
            notes.append(versions.raise_all_if_newer(time))
        return send_write(
            session,
            items,
            endpoint,
            options.timeout,
            notes,
            begins_with_write=begins_with_write,
            expected=expected,
            makes_rowid=makes_rowid,
            resets_rowid=resets_rowid,
            turn=turn,
            joins=joins and may_join(session, write_set),
        )

    with suppress(LockedError):
        return (yield from send(None))
    if unless is not None:
        answer = yield from send_query(session, [unless], "strong")
        if answer.results[0].check().values[0][0]:
            return Answer([])
    lock = Lock(session)
    return (yield from lock.release_after(_send_in_turn(lock, send)))


def _send_in_turn(lock: Lock, send: Callable[[int | None], Flow[Answer]]) -> Flow[Answer]:
    while True:
        yield from lock.wait_for_turn()
        with suppress(LockedError):  # this process was frozen, and has lost its turn
            answer = yield from send(lock.turn_id)
            lock.abandon(is_deleted=first_error(answer.results) is None)
            return answer


def invalidate_transactions(session: Session, timeout: float | None) -> Flow[None]:
    """Let open transactions validate all that they have read, and forget the name of the database, after a load."""
    session.database.checked_names.clear()
    session.database.recorded_names.clear()
    session = replace(session, options=replace(session.options, name=None))
    if (yield from current_schema(session)) is not None:
        yield from retry_missing_table(
            session, VERSIONS, lambda: _write_new_version(session, timeout)
        )


def _write_new_version(session: Session, timeout: float | None) -> Flow[None]:
    notes = checked_notes(session, DEFINITION.write_set, {}, waits=False)
    answer = yield from send_write(
        session, [database_name.FORGET], EXECUTE, timeout, notes, begins_with_write=True
    )
    check_all(answer.results)
