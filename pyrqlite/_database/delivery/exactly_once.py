"""Send writes, so that each is applied once or not at all.

What the driver repeats, beyond a single request (which `_cluster/failover.py` sends to other nodes):

    what happened                  how the driver learns it     what it does                      how often
    the answer to a write is lost  no answer, bad gateway       with `exactly_once`: sends it     for 10 seconds
                                                                again with its key
                                                                else: OutcomeUnknownError         never
    the leader's disk is full      disk is full, I/O error      OutcomeUnknownError               never
    a driver's table is missing    no such table                creates it, sends again           once
    the database is locked         LockedError                  takes a ticket, sends again       for `lock_timeout`
    the schema is newer            VersionConflict                   loads it, prepares again          49 times
    a table or column is missing   no such table, column        the same: the schema may be old   once
    a reserved row key is taken    KeyTakenError                reserves others, prepares again   49 times
    a commit meets newer data      VersionConflict                   validates again, commits again    29 times

The cases from "the database is locked" on are retried by the callers: `_database/writes/autocommit.py`, and the
writes and the commit of a transaction.

The request of a write stores its idempotency key in a system table (`system_tables/idempotency_keys.py`). If it
arrives twice, the second one fails.
A delayed request may even arrive after a retry that failed. So if an answer
was lost, the driver reports a failure only after it has made the key invalid, by storing it alone.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from pyrqlite import _monotonic
from pyrqlite._cluster.retry_policies import EXACTLY_ONCE_SECONDS, Retries, with_deadline
from pyrqlite._database.delivery import database_name
from pyrqlite._database.delivery.retry_guard import record_commit
from pyrqlite._database.delivery.write_request import WriteForm, WriteRequest
from pyrqlite._database.state.session import (
    PendingWrite,
    Session,
    Share,
    coalesce_identical,
    pending_writes,
    send_repeatable,
    send_statements,
)
from pyrqlite._database.system_tables import version_table
from pyrqlite._database.system_tables.idempotency_keys import (
    OTHER_EPOCH,
    REFUSED,
    IdempotencyKey,
    renewal,
)
from pyrqlite._database.system_tables.version_pruning import PRUNE_VERSIONS
from pyrqlite._plan.binding.system_table_names import (
    GENERATION,
    IDEMPOTENCY_KEYS,
    QUEUE,
    ROW_KEYS,
    VERSIONS,
    create,
)
from pyrqlite._plan.conflicts.conflict_ranges import (
    MAX_BUCKETS,
    SCHEMA,
    ConflictRange,
    short_write_set,
)
from pyrqlite._plan.keys.key_injection import FORGET_ROW_KEYS
from pyrqlite._plan.packing.captured_returning import captured_rows
from pyrqlite._protocol.endpoints import EXECUTE, REQUEST, Endpoint, as_transaction
from pyrqlite._protocol.error_mapping import is_disk_error, statement_error
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement, first_error
from pyrqlite._transport.sans_io import Flow, Interrupted, RequestKind
from pyrqlite.errors import (
    Attempt,
    DatabaseError,
    Error,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
)
from pyrqlite.events import record_retry

T = TypeVar("T")
# Of one attempt: the results of its statements, or what has ended it.
_Outcome = list[WireResult] | Error | Interrupted | UnicodeEncodeError

# How often a write is prepared at most. SQLite has the same limit for a schema that keeps changing.
MAX_PREPARATIONS = 50
# The time to notice a frozen node. If an attempt has waited longer, it was slow before the fault.
_NOTICE_SECONDS = 5.0
# The least time for an attempt, even after the deadline: a cluster that has just answered can tell the outcome.
_LAST_ATTEMPT_SECONDS = 1.0
_SEQUENCES = ConflictRange.whole_table("sqlite_sequence")


def send_write(
    session: Session,
    wire_statements: Sequence[WireStatement],
    endpoint: Endpoint,
    timeout: float | None,
    version_bumps: Sequence[WireStatement],
    form: WriteForm,
    ticket_id: int | None = None,
) -> Flow[BatchResult]:
    """Send a write with its version bumps (from `checked_version_bumps`). Return a result per statement.

    If the answer was lost and the write was applied, the results have only the counts of a single statement (the
    rowid only if it made one row), and -1 for several statements. They have rows only if the form `keeps_rows`.

    `ticket_id` is the ticket by which the caller holds the database lock. The write releases it, and the notes must
    not assert that the database is unlocked.

    Raises OutcomeUnknownError if the write may have been applied; with `exactly_once` only after the last retry.
    Raises VersionConflict if the notes find that something else was written, OldSchemaError if the definitions are
    not
    those of the form, LockedError if another client has locked the database.
    """
    database, is_queued = session.database, endpoint.is_queued
    keys = database.idempotency_keys
    is_idempotent = session.options.exactly_once and not is_queued
    has_created = False
    if is_queued or (is_idempotent and keys.needs_renewal()):
        has_created = yield from _prepare_tables(session, is_queued)
    if not is_queued:
        endpoint = as_transaction(endpoint)
    while True:
        key = keys.take() if is_idempotent else None
        request = WriteRequest(
            session, wire_statements, endpoint, timeout, version_bumps, form, ticket_id, key
        )
        pending_writes.set((PendingWrite(key, timeout),))
        sent_at = time.monotonic()
        outcome: _Outcome
        try:
            database.writes.add(request)
            try:
                outcome = request.results_in((yield from request.send()))
            except (Error, Interrupted, UnicodeEncodeError) as error:
                outcome = error
            else:
                if not is_queued and outcome[-1].error is None:
                    if key is not None:
                        keys.release(key, is_applied=True)
                    record_commit()  # no retry helper may repeat it
                    return _own_results(session, request, outcome)
            return (yield from _conclude(session, request, outcome, sent_at))
        except _MissingTableError as missing:
            if has_created:
                raise missing.error from None
        finally:
            database.writes.discard(request)
        yield from _create_write_tables(session, with_queue=ticket_id is not None)
        has_created = True


def _prepare_tables(session: Session, is_queued: bool) -> Flow[bool]:
    """Renew the generation of keys, or make sure of what a queued write needs. Return whether tables were made."""
    database = session.database
    if not is_queued:
        is_renewal = database.idempotency_keys.generation > 0 or database.has_table(GENERATION)
        yield from _create_write_tables(session, changes_schema=not is_renewal)
        return True
    # Nobody sees an error of a queued write.
    schema = database.schema_cache.schema
    if lacks_table := schema is not None and VERSIONS not in schema.tables:
        yield from _create_write_tables(session)
    yield from _record_name(session)
    return lacks_table


def _record_name(session: Session) -> Flow[None]:
    """Record the name of the database before a queued write, which would be applied even if that failed."""
    name, recorded = session.options.name, session.database.recorded_names
    if name is not None and recorded.get(name, 0.0) <= _monotonic.now():
        wire_statements = [create(VERSIONS), *database_name.record(session)]
        batch_result = yield from send_repeatable(session, wire_statements)
        database_name.raise_other_name(session, batch_result.results)
        batch_result.results[-1].check()
        recorded[name] = _monotonic.now() + database_name.TRUSTED_SECONDS


def _conclude(
    session: Session, request: WriteRequest, outcome: _Outcome, sent_at: float
) -> Flow[BatchResult]:
    """Return the answer to a write whose first attempt has not shown that it is applied."""
    try:
        batch_result = yield from _final_result(session, request, outcome, sent_at)
    except _NodeFailedError as failed:
        yield from _move_clock(session)
        raise failed.error from None
    error = first_error(batch_result.results)
    if error is None:
        record_commit()
    elif _may_be_applied_elsewhere(error):
        yield from _move_clock(session)
    return batch_result


def _final_result(
    session: Session, request: WriteRequest, outcome: _Outcome, sent_at: float
) -> Flow[BatchResult]:
    """Return the answer to a write, or raise its error. A write with an idempotency key is retried if needed.

    If the write may have been applied although it raises, no retry helper may repeat it.
    """
    write = IdempotentWrite(session, request.timeout)
    try:
        yield from _raise_disk_error(session, outcome)
        if request.key is not None and isinstance(outcome, list | Error):
            batch_result = yield from write.resolve_outcome(request, request.key, outcome, sent_at)
            if write.is_lost:
                session.database.record_write(None)
            return batch_result
        if isinstance(outcome, BaseException):
            raise outcome
        if not request.endpoint.is_queued:
            return _own_results(session, request, outcome)
        return BatchResult(outcome)
    except OutcomeUnknownError:
        record_commit()
        session.database.record_write(None)  # the application will look whether it was applied
        raise
    except Interrupted as interrupted:
        if interrupted.sent or write.is_lost:
            record_commit()
        else:
            pending_writes.set(())
        raise
    except (UnicodeEncodeError, VersionConflict, LockedError, _MissingTableError):
        pending_writes.set(())  # nothing was sent, or applied
        raise


def _raise_disk_error(session: Session, outcome: _Outcome) -> Flow[None]:
    """Raise OutcomeUnknownError if the leader logged a write, but could not apply it because of its disk.

    The idempotency key cannot reveal the outcome, and must not be reused: only the other nodes have stored it.
    """
    error = first_error(outcome) if isinstance(outcome, list) else outcome
    if isinstance(error, Error) and is_disk_error(str(error)) and not session.options.is_embedded:
        record_commit()  # the next request may be interrupted
        yield from _move_clock(session)
        unknown = OutcomeUnknownError(
            f"{error}: the leader could not apply this write, but it is in the Raft log, so other nodes may "
            "have applied it. Do not repeat it yet. Free disk space, then run `pyrqlite check`"
        )
        vars(unknown).update(vars(error))  # the node and SQLite's error code
        raise unknown from error


def _may_be_applied_elsewhere(error: DatabaseError) -> bool:
    """Return whether another node may apply what the leader has refused: a trigger or CHECK may read a clock."""
    if isinstance(error, ProgrammingError):
        return False
    return (
        isinstance(error, OperationalError) or error.sqlite_errorname == "SQLITE_CONSTRAINT_CHECK"
    )


def _move_clock(session: Session) -> Flow[None]:
    """Advance the clock of the version table after a write that the leader has refused.

    Another node may have applied the write. Later reads must get a newer time than it has there.
    """
    pending_writes.set(())
    with suppress(OperationalError):  # the error of the write matters more
        watermark, version_bump = version_table.watermark_and_record(session.database.clock, ())
        yield from send_repeatable(session, [watermark, version_bump], version_bump=version_bump)


class VersionConflict(Exception):
    """The version table shows a conflicting write that is newer than this one allows: nothing was applied."""


class OldSchemaError(VersionConflict):
    """A definition is not the one that a write was planned with: nothing was applied."""


def schema_keeps_changing() -> DatabaseError:
    """Return the error for a write whose schema was old at each attempt."""
    error = statement_error("database schema has changed")  # programs compare the complete text
    error.add_note("Other clients change it all the time. Nothing was written: write again.")
    return error


class LockedError(Exception):
    """Another client has locked the database: nothing was applied."""


class _MissingTableError(Exception):
    """A table of the driver is missing, has other columns, or was made anew: nothing was applied."""

    def __init__(self, error: Error) -> None:
        super().__init__(str(error))
        self.error = error


class _NodeFailedError(Exception):
    """The leader could not run a statement of the driver, for example after a timeout; other nodes may."""

    def __init__(self, error: Error) -> None:
        super().__init__(str(error))
        self.error = error


def _own_results(session: Session, request: WriteRequest, results: list[WireResult]) -> BatchResult:
    """Return the answer to the statements of the caller, from the results of all.

    Raises an error if a statement of the driver has failed, and with it the whole write.
    """
    start, stop = request.start, request.start + len(request.wire_statements)
    if results[-1].error is not None:
        others = [*results[:start], *results[stop:]]
        if any(version_table.is_old_schema(result.error) for result in others):
            raise OldSchemaError
        if any(version_table.is_conflict(result.error) for result in others):
            raise VersionConflict
        if any(version_table.is_locked(result.error) for result in others):
            raise LockedError
        # A write with RETURNING names the version table too, and an INSERT that of the keys.
        lacking = [each for each in results if lacks_version_table(each) or _lacks_key_table(each)]
        error = first_error([*others, *lacking])
        if isinstance(error, ProgrammingError):
            raise _MissingTableError(error)
        if error is not None:
            raise _NodeFailedError(error)
    if session.database.replica is not None:  # then the last statement is version_table.is_latest
        time = int(request.version_bumps[-1][1])
        session.database.record_write(time if results[-1].rows_affected else None)
    else:
        session.database.notify_replicas()
    if request.form.keeps_rows and results[-1].error is None:
        stored = results[stop + 1].values  # see `IdempotencyKey.store_rows`
        return _StoredCounts.read(stored[0][0] if stored else None).batch_result(1)
    return BatchResult(results[start:stop])


def checked_version_bumps(
    session: Session, writes: frozenset[ConflictRange], assertion: str, inserted: str | None = None
) -> list[WireStatement]:
    """Return the statements that record a write. They fail unless the SQL `assertion` holds.

    They store a new time for each region of `writes` in the version table, where other transactions look for
    conflicts. The "notes" of a write are these statements.
    """
    database = session.database
    if _SEQUENCES in writes:
        database.row_keys.clear()  # keys may begin anew
    if len(writes) > MAX_BUCKETS:
        writes = short_write_set(writes)
    now = database.clock.last_sent = database.clock.next()
    version_bumps = [version_table.version_bump(writes, assertion, now, inserted)]
    if SCHEMA in writes:
        version_bumps.append(PRUNE_VERSIONS)
        if database.has_table(ROW_KEYS):
            version_bumps.append(FORGET_ROW_KEYS)
    if database.replica is not None:
        version_bumps.append(version_table.is_latest(now))
        database.replica.expect(writes)
    return version_bumps


# Tables of the driver


def _create_tables(
    session: Session, tables: Iterable[str], then: Sequence[WireStatement] = ()
) -> Flow[BatchResult]:
    """Create the version table and these tables of the driver, and run `then`; again if an answer is lost."""
    wire_statements: list[WireStatement] = [create(VERSIONS)]
    clock = session.database.clock
    if clock.latest:  # there was a version table: perhaps another program has replaced the database
        wire_statements += [version_table.begin(clock.next()), version_table.raise_watermark(clock)]
    wire_statements += [*map(create, tables), *then]
    # All threads of a new process come here. Their values are only times and a random number: any will do.
    share = coalesce_identical(
        session, *[each if isinstance(each, str) else each[0] for each in wire_statements]
    )
    try:
        write = IdempotentWrite(session, session.options.timeout)
        batch_result = yield from write.send_statements(EXECUTE, wire_statements, share)
    except OutcomeUnknownError as error:
        raise OperationalError(
            f"the driver could not create its tables, and the write was not sent: {error}"
        ) from error
    for result in batch_result.results:
        result.check()
    return batch_result


def _create_write_tables(
    session: Session, *, changes_schema: bool = True, with_queue: bool = False
) -> Flow[None]:
    """Create the tables that every write is recorded in, and learn the generation of idempotency keys."""
    database = session.database
    tables = [ROW_KEYS] if database.has_table(ROW_KEYS) else []
    if with_queue:
        tables.append(QUEUE)
    if session.options.exactly_once:
        batch_result = yield from _create_tables(
            session, [*tables, IDEMPOTENCY_KEYS, GENERATION], renewal()
        )
        database.idempotency_keys.set_generation(batch_result.results[-1].last_insert_id or 0)
    else:
        yield from _create_tables(session, tables)
    if changes_schema:
        database.expire_schema()


def _lacks_key_table(result: WireResult) -> bool:
    return result.error == f"no such table: {ROW_KEYS}"


def lacks_version_table(result: WireResult) -> bool:
    """Return whether a statement has failed because the version table is missing."""
    return result.error == f"no such table: {VERSIONS}"


def retry_missing_table(session: Session, table: str, attempt: Callable[[], Flow[T]]) -> Flow[T]:
    """Run `attempt`; if it fails because this table of the driver is missing, create it and run it again."""
    try:
        return (yield from attempt())
    except ProgrammingError as error:
        if f"no such table: {table}" not in str(error):
            raise
    yield from _create_tables(session, [table])
    session.database.expire_schema()
    session.database.created_tables.add(table)
    return (yield from attempt())


# Idempotency keys


class _StoredCounts(NamedTuple):
    """How many rows an applied write has changed, the rowid that it made, and the rows of its RETURNING."""

    changes: int
    rowid: int | None
    rows: list[list[str]] | None = None

    @classmethod
    def read(cls, text: Any) -> _StoredCounts:
        """Return the counts that were stored with a key; -1 if the driver has not written them."""
        with suppress(ValueError, TypeError):
            counts, has_rows, rows = str(text).partition("\n")
            changes, rowid = json.loads(counts)
            if isinstance(changes, int) and isinstance(rowid, (int, type(None))):
                return cls(changes, rowid, captured_rows(rows) if has_rows else None)
        return cls(-1, None)

    def batch_result(self, count: int) -> BatchResult:
        """Return the answer to a write of so many statements."""
        columns: list[str] | None = None if self.rows is None else []
        first = WireResult(columns, [], self.rows or [], self.rowid, self.changes, None)
        rest = [WireResult(None, [], [], None, 0, None)] * (count - 1)
        return BatchResult([first, *rest])


class IdempotentWrite:
    """A write with an idempotency key, so that it can be sent again; `is_lost` if any answer to it was lost."""

    def __init__(self, session: Session, timeout: float | None, *, is_lost: bool = False) -> None:
        self._session = session
        self._timeout = timeout
        self._keys = session.database.idempotency_keys
        self.is_lost = is_lost
        # The retries of the write and those of its invalidation both count from here.
        self._fault_began = time.monotonic() if is_lost else None
        self._attempts: list[Attempt] = []
        self._retries: Retries | None = None

    def resolve_outcome(
        self,
        request: WriteRequest,
        key: IdempotencyKey,
        outcome: list[WireResult] | Error,
        sent_at: float,
    ) -> Flow[BatchResult]:
        """Find the final answer to a write whose first attempt, sent at `sent_at`, has failed with `outcome`.

        If the answer was lost, send the request again with the same key. After a lost answer, a failure is
        reported only once the key is invalidated. Raises OutcomeUnknownError if the outcome cannot be found out.
        """
        count = len(request.wire_statements)
        try:
            if isinstance(outcome, Error):
                yield from self._back_off_after(outcome, sent_at)
                outcome = request.results_in((yield from self.send_until_answered(request.send)))
        except OutcomeUnknownError:
            raise
        except Error as error:
            yield from _raise_disk_error(self._session, error)
            counts = (yield from self.invalidate(key)) if self.is_lost else None
            self._keys.release(key, is_applied=counts is not None)
            if counts is None:
                raise
            return counts.batch_result(count)
        yield from _raise_disk_error(self._session, outcome)
        has_failed, key_error = outcome[-1].error is not None, outcome[0].error or ""
        is_refused = REFUSED in key_error
        if has_failed and (is_refused or self.is_lost):
            self.is_lost = True
            counts = yield from self.invalidate(key)
            if counts is not None:
                self._keys.release(key, is_applied=True)
                return counts.batch_result(count)
            if is_refused:
                raise self._unknown(OperationalError("the database was replaced meanwhile"))
        self._keys.release(key, is_applied=not has_failed)
        if OTHER_EPOCH in key_error:
            raise _MissingTableError(OperationalError("the database was replaced: write again"))
        try:
            return _own_results(self._session, request, outcome)
        except _MissingTableError as missing:
            if not self.is_lost:
                raise
            # The keys are gone, and so is the only sign that the first attempt was applied.
            raise self._unknown(missing.error) from None

    def send_statements(
        self,
        endpoint: Endpoint,
        wire_statements: Sequence[WireStatement],
        share: Share | None = None,
    ) -> Flow[BatchResult]:
        """Send statements that may be repeated without harm, until they are answered."""
        send = partial(
            send_statements,
            self._session,
            endpoint,
            wire_statements,
            self._timeout,
            RequestKind.WRITE,
            share,
        )
        return self.send_until_answered(send)

    def send_until_answered(self, send: Callable[[], Flow[BatchResult]]) -> Flow[BatchResult]:
        """Repeat `send` until it is answered. Once an answer was lost, each failure leaves the outcome unknown."""
        while True:
            sent_at = time.monotonic()
            try:
                return (yield from self._in_time(send()))
            except OperationalError as error:
                failure = error
            yield from self._back_off_after(failure, sent_at)

    def _back_off_after(self, error: Error, sent_at: float) -> Flow[None]:
        """Wait before the next attempt. Raise `error` unless an answer was lost and the error is operational."""
        is_lost = self.is_lost or isinstance(error, OutcomeUnknownError)
        if not (is_lost and isinstance(error, OperationalError)):
            raise error
        self.is_lost = True
        if self._fault_began is None:
            self._fault_began = max(sent_at, time.monotonic() - _NOTICE_SECONDS)
        self._attempts += error.attempts
        self._retries = self._retries or Retries(self._session.cluster.once, self._fault_began)
        self._retries.failed(self._unknown(error))
        yield from self._retries.next()
        record_retry()

    def _in_time(self, attempt: Flow[BatchResult]) -> Flow[BatchResult]:
        """Return the attempt; after a fault, with the time that the default policy has left.

        A policy is asked only between attempts, and one attempt may wait for a leader or for a frozen node.
        """
        if self._fault_began is None or self._session.options.exactly_once_retry is not None:
            return attempt
        left = self._fault_began + EXACTLY_ONCE_SECONDS - time.monotonic()
        return with_deadline(attempt, max(left, _LAST_ATTEMPT_SECONDS), time.monotonic)

    def invalidate(self, key: IdempotencyKey) -> Flow[_StoredCounts | None]:
        """Make the key invalid, so that no delayed request can apply the write.

        Returns the counts of the write if it was applied before, else None.
        """
        self._retries = None  # it has attempts of its own
        try:
            batch_result = yield from self.send_statements(REQUEST, key.invalidate())
            for result in batch_result.results:
                result.check()
        except OutcomeUnknownError:
            raise
        except Error as error:
            raise self._unknown(error) from error
        if not batch_result.results[-1].values:
            self._keys.expire()
            gone = "its idempotency key has expired, or the database was replaced"
            raise self._unknown(OperationalError(gone))
        text = batch_result.results[-1].values[0][0]
        return None if text is None else _StoredCounts.read(text)

    def _unknown(self, error: Error) -> OutcomeUnknownError:
        unknown = OutcomeUnknownError(
            "a write was sent, and whether it was applied, or may still be, cannot be found out. "
            "Look whether it took effect before you repeat it. The cause: "
            f"{error.__cause__ or error}"
        )
        unknown.node, unknown.attempts = error.node, tuple(self._attempts)
        return unknown
