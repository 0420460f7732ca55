"""Commit a transaction: apply its writes if nothing that it has read has changed."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from pyrqlite._engine.dry_run import dry_run
from pyrqlite._engine.schema import current_schema
from pyrqlite._engine.send_write import NewerError, checked_notes, retry_missing_table, send_write
from pyrqlite._engine.session import Session, send_query, send_repeatable
from pyrqlite._engine.transaction import lock_queue, versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.locks import Lock
from pyrqlite._engine.transaction.rowids import needs_reset, note_rowids
from pyrqlite._engine.transaction.steps import Observation
from pyrqlite._engine.write import check_all
from pyrqlite._plan.driver_tables import QUEUE
from pyrqlite._plan.regions import SCHEMA
from pyrqlite._protocol.endpoints import EXECUTE
from pyrqlite._protocol.messages import Answer, Item, Result
from pyrqlite._transport.io import Flow
from pyrqlite.errors import OperationalError, ProgrammingError, SerializationError

# Other clients may change the same names all the time, but not what was read.
_MOST_ATTEMPTS = 30
# After more conflicts it is faster if the next transaction takes a lock first.
_ATTEMPTS_BEFORE_LOCK = 2
# After more attempts the others have to wait. Else a transaction that reads a whole table might never end.
_ATTEMPTS_BEFORE_HOLD = 10
# Other programs do not note what they write. If the first read is older, reads of untracked tables are repeated.
_MAX_UNCHECKED_SECONDS = 0.02
_TOO_BUSY = (
    "other clients change what this transaction has read faster than it can be validated: run the transaction "
    "again, or lock what it reads"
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
            yield from _validate_reads(self._session, self._history)
            yield from self._lock.release()
            return
        yield from _repeat_reads(self._session, self._unversioned_reads())
        yield from self._apply_and_unlock()
        if self._history.changes_schema:
            self._session.database.expire_schema()

    def _unversioned_reads(self) -> list[Observation]:
        """Return the reads that may be stale although no version says so, which would be a lost update."""
        history, schema = self._history, self._session.database.schema_cache.schema
        if history.age <= _MAX_UNCHECKED_SECONDS and not history.has_read_follower:
            return []
        tracked = frozenset() if schema is None or history.has_read_follower else schema.tracked
        return [
            each
            for each in history.observations
            if each.after is None and not each.is_random and each.access.tables - tracked
        ]

    def _apply_and_unlock(self) -> Flow[None]:
        """Apply the writes. The same request deletes the tickets of the lock, and asks whether others wait."""
        session, history = self._session, self._history
        items = history.items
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
        others_wait = asks_queue and bool(results[-1].rows_affected)
        if (
            self.conflicts > _ATTEMPTS_BEFORE_LOCK
            or session.database.locks.is_wanted(shared)
            or others_wait
        ):
            # Else a client that never conflicts takes no lock, and starves those that wait for one.
            session.contended_names = shared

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
        check_all(answer.results)
        note_rowids(history.writes, answer.results)
        return answer.results

    def _send_writes(self, items: Sequence[Item]) -> Flow[Answer]:
        """Send the writes; if something that was read is newer, validate it and send them again.

        After `_ATTEMPTS_BEFORE_HOLD` a hold keeps the other clients from writing meanwhile.
        """
        session, history = self._session, self._history
        timeout = session.options.timeout
        begins_with_write = history.writes[0].is_dml
        has_hold = False
        try:
            for attempt in range(_MOST_ATTEMPTS):
                if attempt >= _ATTEMPTS_BEFORE_HOLD:
                    yield from _send_hold(session, versions.hold(session.database.clock.next()))
                    has_hold = True
                if attempt:
                    yield from validate(session, history)
                notes = checked_notes(
                    session, history.write_set, history.observed(), waits=not has_hold
                )
                with suppress(NewerError):
                    answer = yield from send_write(
                        session,
                        items,
                        EXECUTE,
                        timeout,
                        notes,
                        begins_with_write=begins_with_write,
                        resets_rowid=needs_reset(history.writes),
                    )
                    break
                self.conflicts += 1
            else:
                raise SerializationError(_TOO_BUSY)
        except SerializationError:
            if has_hold:
                yield from _send_hold(session, versions.END_HOLD)
            raise
        if has_hold:
            yield from _send_hold(session, versions.END_HOLD)
        return answer


def _send_hold(session: Session, item: Item) -> Flow[None]:
    with suppress(OperationalError):  # it only saves time
        yield from send_repeatable(session, [item])


def _validate_reads(session: Session, history: History) -> Flow[None]:
    """Raise SerializationError if the reads could not have been made at one moment."""
    for _ in range(_MOST_ATTEMPTS):
        if history.is_consistent or not (yield from validate(session, history)):
            return
    raise SerializationError(_TOO_BUSY)


def validate(session: Session, history: History) -> Flow[bool]:
    """Repeat the reads that others may have changed, and return whether there are any.

    Raises SerializationError if the result of one has changed.
    """
    observed = history.observed()
    if not observed:
        return False
    answer = yield from send_query(session, [versions.newer_names(observed)], "linearizable")
    newer = [row[0] for row in answer.results[0].check().values]
    if SCHEMA in newer:
        session.database.expire_schema()
        schema = yield from current_schema(session)
        if schema is None or not history.means_same_in(
            schema, session.database.schema_cache.time_of(schema)
        ):
            raise SerializationError(
                "another client has changed the schema of what this transaction uses: run the transaction again"
            )
    yield from _repeat_reads(session, history.affected(newer))
    return bool(newer)


def _repeat_reads(session: Session, observations: Sequence[Observation]) -> Flow[None]:
    """Repeat these observations. Raises SerializationError if the result of one has changed."""
    reads = [each for each in observations if each.after is None]
    if reads:
        items = [versions.CLOCK, *(item for each in reads for item in each.items)]
        answer = yield from send_query(session, items)
        time, results = session.database.clock.read(answer.results[0]), answer.results[1:]
        for each in reads:
            each.revalidate(time, results[: len(each.items)])
            results = results[len(each.items) :]
    for each in observations:
        if each.after is not None:
            found = yield from dry_run(session, [*each.after, *each.items])
            each.revalidate(found.time, found.results[len(each.after) :])
