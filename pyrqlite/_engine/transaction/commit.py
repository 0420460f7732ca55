"""Commit a transaction: apply its writes if nothing that it has read has changed."""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite import _clock
from pyrqlite._engine.schema import (
    current_schema,
    expected_definitions,
    note_schema_change,
)
from pyrqlite._engine.send_write import (
    NewerError,
    OldSchemaError,
    checked_notes,
    lacks_version_table,
    retry_missing_table,
    send_write,
)
from pyrqlite._engine.session import Session, send_query
from pyrqlite._engine.transaction import lock_queue, versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.locks import Lock
from pyrqlite._engine.transaction.replay import repeat, replay
from pyrqlite._engine.transaction.rowids import needs_reset, note_rowids
from pyrqlite._engine.transaction.steps import Observation
from pyrqlite._engine.write import check_all
from pyrqlite._plan.definitions import Fingerprint
from pyrqlite._plan.driver_tables import QUEUE, ROW_KEYS
from pyrqlite._plan.regions import EVERYTHING, SCHEMA, Region
from pyrqlite._plan.unchecked_keys import key_checks
from pyrqlite._protocol.endpoints import EXECUTE
from pyrqlite._protocol.messages import Answer, Item, Result
from pyrqlite._protocol.without_foreign_keys import check_keys, raise_violation
from pyrqlite._transport.io import Flow
from pyrqlite.errors import (
    OperationalError,
    ProgrammingError,
    RowcountWarning,
    SerializationError,
    warn,
)

# Other clients may change the same names all the time, but not what was read.
_MOST_ATTEMPTS = 30
# After more conflicts it is faster if the next transaction takes a lock first.
_ATTEMPTS_BEFORE_LOCK = 2
# After more attempts the others have to wait. Else a transaction that reads a whole table might never end.
_ATTEMPTS_BEFORE_HOLD = 10
# Other programs do not note what they write. If the first read is older, the reads are repeated.
_MAX_UNCHECKED_SECONDS = 0.02
_TOO_BUSY = (
    "other clients change what this transaction has read faster than it can be validated: run the transaction "
    "again, or lock what it reads"
)
OTHER_SCHEMA = (
    "another client has changed the schema of what this transaction uses: run the transaction again"
)


class Commit:
    """The requests that commit one transaction."""

    def __init__(self, session: Session, history: History, lock: Lock) -> None:
        self._session, self._history, self._lock = session, history, lock
        # How often the writes were refused because a region of the read set was newer.
        self.conflicts = 0

    def run(self) -> Flow[None]:
        """Apply the writes and release the lock.

        Raises SerializationError if the transaction would read something else now; then nothing is applied.
        """
        if not self._history.writes:
            yield from make_consistent(self._session, self._history)
            yield from self._lock.release()
            return
        results = yield from self._apply_and_unlock()
        if self._history.changes_schema:
            yield from note_schema_change(self._session)
        # Last, since a filter may make its warning an error.
        _compare_counts(self._history, results)

    def _unversioned_reads(self) -> list[Observation]:
        """Return the reads that may be stale although no version says so, which would be a lost update."""
        history = self._history
        if history.age <= _MAX_UNCHECKED_SECONDS and not history.has_read_follower:
            return []
        # Tracked tables too: a restore fires no trigger, and a new process may have raised the watermark since.
        recently = _clock.now() - _MAX_UNCHECKED_SECONDS
        return [
            each
            for each in history.observations
            if each.is_repeatable
            and (each.indexed if each.is_local else each.access.tables)
            and (
                not (each.follows_writes and each.seen_at > recently)
                or (each.is_local and history.has_read_follower)
            )
        ]

    def _validated_read_set(
        self, *, is_first: bool, is_schema_old: bool
    ) -> Flow[dict[Region, int]]:
        """Compare what is in doubt, and return the versions that the commit has to assert."""
        session, history = self._session, self._history
        if is_schema_old:
            yield from _validate_plans(session, history)
            # The change may have had no note, so no version says what it has touched.
            due = history.affected([EVERYTHING])
        elif is_first:
            due = self._unversioned_reads()
        else:
            due = yield from _outdated(session, history)
        if not needs_replay(history):
            yield from repeat(session, history, due)
            return history.observed()
        time = yield from replay(session, history, due)
        regions = {EVERYTHING}
        for step in history.statements:
            if history.deferred and SCHEMA in step.access.write_set:
                continue  # DDL shows no rows, and each conflict would cost a copy
            regions |= step.access.wide if step.access.has_known_tables else step.access.read_set
        return dict.fromkeys(regions, time) | history.observed()

    def _apply_and_unlock(self) -> Flow[Sequence[Result]]:
        """Apply the writes. The same request deletes the tickets of the lock, and asks whether others wait."""
        session, history = self._session, self._history
        items = [*history.items, *_key_checks(history)]
        if self._lock.holder is not None:
            items.append(lock_queue.release([self._lock.holder]))
        # Other transactions that read these regions conflict with this one.
        shared = history.write_set.intersection(history.observed())
        schema = session.database.schema_cache.schema
        asks_queue = bool(shared) and schema is not None and QUEUE in schema.tables
        if asks_queue:
            items.append(lock_queue.count_waiting(shared))
        results = yield from retry_missing_table(session, QUEUE, lambda: self._apply_writes(items))
        self._lock.leave_queue()
        if self._lock.has_hold:
            yield from self._lock.release()
        others_wait = asks_queue and bool(results[-1].rows_affected)
        if (
            self.conflicts > _ATTEMPTS_BEFORE_LOCK
            or session.database.locks.is_wanted(shared)
            or others_wait
        ):
            # Else a client that never conflicts takes no lock, and starves those that wait for one.
            session.contended_names = shared
        return results

    def _apply_writes(self, items: Sequence[Item]) -> Flow[Sequence[Result]]:
        """Send the writes and the statements for the queue, and return their results."""
        session, history = self._session, self._history
        answer = yield from self._send_writes(items)
        failure = history.failure_in(answer.results)
        if failure is not None:
            if isinstance(failure, ProgrammingError) or not isinstance(failure, OperationalError):
                # A write of a pipeline has failed, perhaps since something that was read has changed.
                yield from validate(session, history)
            raise failure
        raise_violation(answer.results[-1].error or "")
        check_all(answer.results)
        note_rowids(history.writes, answer.results)
        return answer.results

    def _expected_definitions(self) -> Fingerprint | None:
        """Return what the commit asserts. It also finds out that others have begun to reserve keys."""
        names = frozenset(self._history.schemas.names)
        if not self._session.database.has_table(ROW_KEYS):
            names |= {ROW_KEYS}
        return expected_definitions(self._history.schemas.latest, names)

    def _send_writes(self, items: Sequence[Item]) -> Flow[Answer]:
        """Send the writes; if something that was read is newer, validate it and send them again.

        After `_ATTEMPTS_BEFORE_HOLD` a hold keeps the other clients from writing meanwhile.
        """
        session, history = self._session, self._history
        timeout = session.options.timeout
        begins_with_write = history.writes[0].is_dml
        is_schema_old = history.schemas.is_mixed
        for attempt in range(_MOST_ATTEMPTS):
            if attempt >= _ATTEMPTS_BEFORE_HOLD:
                yield from self._lock.hold()
            observed = yield from self._validated_read_set(
                is_first=not attempt, is_schema_old=is_schema_old
            )
            if session.state.foreign_keys is False and history.schemas.may_have_new_keys:
                history.turn_keys_off()
            waits = not self._lock.has_hold
            try:
                return (
                    yield from send_write(
                        session,
                        items,
                        EXECUTE._replace(has_keys_off=True) if history.has_keys_off else EXECUTE,
                        timeout,
                        checked_notes(session, history.write_set, observed, waits=waits),
                        begins_with_write=begins_with_write,
                        resets_rowid=needs_reset(history.writes),
                        expected=self._expected_definitions(),
                        # Other programs do not wait for a migration.
                        after_wait=lambda: repeat(session, history, self._unversioned_reads()),
                    )
                )
            except NewerError as newer:
                is_schema_old = isinstance(newer, OldSchemaError)
            self.conflicts += 1
        raise SerializationError(_TOO_BUSY)


def _key_checks(history: History) -> list[str]:
    """Return the queries that fail for orphans which the writes themselves may not notice."""
    if history.checks_keys:
        return [check_keys()]
    if history.has_keys_off:
        return []
    tables = {name for write in history.writes for name in write.unchecked_tables}
    return key_checks(tables, (each.definition for each in history.writes if each.definition))


def _compare_counts(history: History, results: Sequence[Result]) -> None:
    """Warn if the workspace has told another count than the commit had. An error would make programs repeat it."""
    if results[0].rows_affected < 0:
        return  # the answer was lost
    end = 0
    for write in history.writes:
        start, end = end, end + len(write.items)
        count = sum([result.rows_affected for result in results[start:end]])
        if write.is_local and write.rowcount not in (-1, count):
            warn(
                f"the transaction is committed, but a write has changed {count} rows and its rowcount was "
                f"{write.rowcount}: check the data. The statement: {write.statement}",
                RowcountWarning,
            )


def needs_replay(history: History) -> bool:
    """Return whether the commit has to run the transaction again, since regions may not cover what it has seen."""
    return not all(step.is_ordinary for step in history.statements)


def make_consistent(session: Session, history: History) -> Flow[None]:
    """Raise SerializationError if the reads could not have been made at one moment."""
    if history.schemas.spans_versions:
        # Writes, and the reads of the workspace, would be repeated with the old columns.
        if history.workspace is not None or history.writes:
            schema = yield from current_schema(session)
            if schema is None or not (
                history.fits_workspace(schema) and history.schemas.writes_hold_for(schema)
            ):
                raise SerializationError(OTHER_SCHEMA)
        due = [each for each in history.observations if each.is_repeatable]
        yield from repeat(session, history, due)
        history.schemas.note_one_version()
    repeated: set[Observation] = set()
    for _ in range(_MOST_ATTEMPTS):
        if history.is_consistent:
            return
        items = [versions.CLOCK, history.read_set.probe()]
        clock, probed = (yield from send_query(session, items, "linearizable")).results
        if lacks_version_table(probed):
            raise SerializationError("the database has been restored: run the transaction again")
        newer = history.read_set.confirm(probed.check(), session.database.clock.read(clock))
        due = (
            (yield from _outdated(session, history))
            if EVERYTHING in newer
            else history.affected(newer)
        )
        # Failed writes cannot share a request, so on a busy table they never share a time. Their results were
        # the same before and after the last read.
        if not due or (repeated.issuperset(due) and any(each.is_error for each in due)):
            return
        yield from repeat(session, history, due)
        repeated.update(due)
    raise SerializationError(_TOO_BUSY)


def validate(session: Session, history: History) -> Flow[None]:
    """Repeat the reads that others may have changed. Raises SerializationError if a result has changed."""
    yield from repeat(session, history, (yield from _outdated(session, history)))


def _outdated(session: Session, history: History) -> Flow[list[Observation]]:
    """Return the observations with a newer region. Raises SerializationError if the schema means something else."""
    observed = history.observed()
    if not observed:
        return []
    last_read = max((each.time for each in history.observations), default=0)
    answer = yield from send_query(
        session, [versions.newer_names(observed, last_read)], "linearizable"
    )
    newer = [row[0] for row in answer.results[0].check().values]
    if SCHEMA in newer:
        yield from _validate_plans(session, history)
    return history.affected(newer)


def _validate_plans(session: Session, history: History) -> Flow[None]:
    """Load the schema. Raises SerializationError if a statement means something else by it."""
    session.database.expire_schema()
    schema = yield from current_schema(session)
    if schema is None or not history.means_same_in(
        schema, session.database.schema_cache.time_of(schema)
    ):
        raise SerializationError(OTHER_SCHEMA)
