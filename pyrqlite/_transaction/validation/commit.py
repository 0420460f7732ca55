"""Commit a transaction: apply its writes if nothing that it has read has changed.

One request asserts that no region of the read set has a newer version, and applies the writes. If the assertion
fails, nothing is applied. That need not be a conflict, since a region holds many rows: `validate` runs the affected
steps again, and if their results are the same, the request is sent again. A transaction without writes validates
only if it has doubts, or results from different times.

Who owns what: a `Commit` lives for one commit, and owns only its count of `conflicts`. It borrows the log, the
workspace and the lock from the `Transaction`, which sets the status and cleans up whatever the outcome.
`send_write` owns delivery: it applies a request at most once, even if an answer is lost.

rule                                                      without it

The assertion and the writes are one transaction on the   Another client could write between the check and the
server.                                                   writes.

Doubts about observed results are settled before each     The assertion, which looks only for versions after the
attempt.                                                  read set's time, would miss a change that is known
                                                          already.

Reads that are not recent, or came from a follower, run   An update by a program without the driver, which sets no
again before the first attempt.                           versions, would be lost. A short window remains.

With an incomplete read set, the transaction is replayed  A result could depend on rows that no assertion checks.
in a dry run, and whole tables are asserted.

Attempts are bounded, and the later ones take the         A transaction that reads a busy table might never end.
database lock.

A rowcount that differs after the writes were applied is  The program would repeat a transaction that has committed.
a warning.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyrqlite import _monotonic
from pyrqlite._database.delivery.exactly_once import (
    LockedError,
    NewerError,
    OldSchemaError,
    checked_notes,
    retry_missing_table,
    send_write,
)
from pyrqlite._database.delivery.write_request import WriteForm, may_join
from pyrqlite._database.leases import Lock
from pyrqlite._database.schema_loader import expected_definitions, expire_after_ddl
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._database.system_tables.version_table import assertion
from pyrqlite._plan.binding.system_table_names import QUEUE, ROW_KEYS
from pyrqlite._plan.conflicts.regions import EVERYTHING, SCHEMA, Region, is_bucket
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint
from pyrqlite._protocol.endpoints import (
    EXECUTE,
    FOREIGN_KEYS_OFF,
)
from pyrqlite._protocol.foreign_keys_off import check_keys, raise_violation
from pyrqlite._protocol.messages import Answer, Item, Result, first_error
from pyrqlite._transaction.log.read_set import SHOWN
from pyrqlite._transaction.log.statement_log import Log
from pyrqlite._transaction.log.steps import Step, Write
from pyrqlite._transaction.validation.deferred_rowids import needs_reset, resolve_rowids
from pyrqlite._transaction.validation.validate import has_doubts, too_busy, validate
from pyrqlite._transaction.workspace.workspace import Workspace
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    DatabaseError,
    OperationalError,
    ProgrammingError,
    RowcountWarning,
    warn,
)

# Other clients may keep changing the same regions without changing a result.
_MOST_ATTEMPTS = 30
# After more conflicts it is faster if the next transaction takes a lock first.
_ATTEMPTS_BEFORE_LOCK = 2
# After more attempts the others have to wait. Else a transaction that reads a whole table might never end.
_ATTEMPTS_BEFORE_DATABASE_LOCK = 10
# Programs without the driver set no versions. If the first read is older than this, the reads are repeated.
_MAX_UNCHECKED_SECONDS = 0.02


class Commit:
    """The requests that commit one transaction."""

    def __init__(self, session: Session, log: Log, workspace: Workspace | None, lock: Lock) -> None:
        self._session, self._log, self._workspace, self._lock = session, log, workspace, lock
        # How often the writes were refused because a region of the read set was newer.
        self.conflicts = 0

    def run(self) -> Flow[None]:
        """Apply the writes and release the lock.

        Raises SerializationError if the transaction would read something else now; then nothing is applied.
        """
        log = self._log
        if self._workspace is not None and log.has_read_follower:
            self._workspace.predicates.leave_follower()  # a later fetch would not be rechecked
        if not log.writes:
            if log.has_read_follower and log.replica_reads is not None:
                log.replica_reads.find_one_time(self._session, log)
            if self._has_doubts or not log.read_set.has_one_time:
                yield from self._validate()
            yield from self._lock.release()
            return
        results = yield from self._apply_and_unlock()
        has_analyzed = self._log.has_pragma and any(write.is_analyze for write in self._log.writes)
        if self._log.changes_schema or has_analyzed:
            yield from expire_after_ddl(self._session, has_analyzed=has_analyzed)
        # Last, since a filter may make its warning an error.
        _compare_counts(self._log, results)

    @property
    def _has_doubts(self) -> bool:
        return has_doubts(self._log, self._workspace, SHOWN)

    def _validate(self, steps: Iterable[Step] = (), *, replays: bool = False) -> Flow[int]:
        return validate(self._session, self._log, self._workspace, steps, replays=replays)

    def _steps_to_recheck(self) -> list[Step]:
        """Return the steps to run again although no version is newer: a change to them would be a lost update."""
        log, read_set = self._log, self._log.read_set
        recently = _monotonic.now() - _MAX_UNCHECKED_SECONDS
        is_old = read_set.began is not None and read_set.began < recently
        has_copied_rows = (
            self._workspace is not None and self._workspace.predicates.table_cache.unconfirmed
        )
        may_lag = log.has_read_follower or has_copied_rows
        if not (is_old or may_lag):
            return []
        # Tracked tables too: a restore fires no trigger, and a new process may have raised the watermark since.
        steps = [
            step
            for step in read_set.steps(SHOWN)
            if step.is_repeatable
            and (step.rw_sets.tables or (step.is_local and step.binding))
            and (
                not (step.follows_writes and step.seen_at > recently) or (step.is_local and may_lag)
            )
        ]
        if self._workspace is not None and any(step.is_local for step in steps):
            steps += self._workspace.predicates.steps.values()
        return steps

    def _asserted(self, has_waited: bool) -> Flow[dict[Region, int]]:
        """Validate what is in doubt, and return the versions that the commit has to assert."""
        log = self._log
        needs_recheck = has_waited or not self.conflicts
        steps, replays = self._steps_to_recheck() if needs_recheck else [], needs_replay(log)
        if not (steps or replays or has_waited or self.conflicts or self._has_doubts):
            return log.asserted()
        time = yield from self._validate(steps, replays=replays)
        if not replays:
            return log.asserted()
        regions = {EVERYTHING}
        for step in log.statements:
            if log.deferred and SCHEMA in step.rw_sets.write_set:
                continue  # DDL shows no rows, and each conflict would cost a copy
            regions |= step.rw_sets.wide if step.rw_sets.has_known_tables else step.rw_sets.read_set
        return log.asserted() | dict.fromkeys(regions - {SCHEMA}, time)

    def _apply_and_unlock(self) -> Flow[Sequence[Result]]:
        """Apply the writes. The same request deletes the tickets of the lock, and asks whether others wait."""
        session, log, locks = self._session, self._log, self._session.database.locks
        items = [item for write in log.writes for item in write.items]
        if log.checks_keys:
            items.append(check_keys())
        if tickets := self._lock.tickets:
            turn = self._lock.turn
            if others := [each.id for each in tickets if each is not turn]:
                items.append(lock_tickets.release(others))
        # Other transactions that read these regions conflict with this one.
        # In the queue, the name of EVERYTHING is the lock of the database, which may be this one's own.
        shared = log.read_set.shown_of(log.write_set) - {EVERYTHING}
        schema = session.database.schema_cache.schema
        asks_queue = bool(shared) and schema is not None and QUEUE in schema.tables
        if asks_queue:
            items.append(lock_tickets.count_waiting(_rival_locks(shared)))
        results = yield from retry_missing_table(session, QUEUE, lambda: self._apply_writes(items))
        self._lock.abandon(is_deleted=True)
        others_wait = asks_queue and bool(results[-1].rows_affected)
        if (
            self.conflicts > _ATTEMPTS_BEFORE_LOCK
            or (locks.has_tickets() and locks.count(_rival_locks(shared)))
            or others_wait
        ):
            # Else a client that never conflicts takes no lock, and starves those that wait for one.
            session.retry_hints.contended_names = shared
        return results

    def _apply_writes(self, items: Sequence[Item]) -> Flow[Sequence[Result]]:
        """Send the writes and the statements for the queue, and return their results."""
        log = self._log
        answer = yield from self._send_writes(items)
        if (error := first_error(answer.results)) is None:
            resolve_rowids(log.writes, answer.results)
            return answer.results
        if (failure := _failure_in(log.writes, answer.results)) is not None:
            if isinstance(failure, ProgrammingError) or not isinstance(failure, OperationalError):
                # A write of a pipeline has failed, perhaps since something that was read has changed.
                yield from self._validate()
            raise failure
        raise_violation(answer.results[-1].error or "")
        raise error

    def _expected_definitions(self) -> Fingerprint | None:
        """Return the definitions that the commit asserts. They also reveal if others now reserve keys."""
        names = frozenset(self._log.schema.names)
        if not self._session.database.has_table(ROW_KEYS):
            names |= {ROW_KEYS}
        return expected_definitions(self._log.schema.latest, names)

    def _form(self) -> WriteForm:
        """Describe the request around the writes. With a lock it joins no group commit: others may be waiting."""
        log, schema = self._log, self._session.database.schema_cache.schema
        joins = not (self._lock.tickets or log.checks_keys) and may_join(schema, log.write_set)
        return WriteForm(
            schema,
            self._expected_definitions(),
            begins_with_write=log.writes[0].is_dml,
            makes_rowid=log.writes[0].rowid is not None,
            resets_rowid=needs_reset(log.writes),
            joins=joins and all(write.is_dml for write in log.writes),
        )

    def _send_writes(self, items: Sequence[Item]) -> Flow[Answer]:
        """Send the writes; if something that was read is newer, validate it and send them again.

        After `_ATTEMPTS_BEFORE_DATABASE_LOCK` the other clients have to wait meanwhile.
        """
        session, log = self._session, self._log
        timeout = session.options.timeout
        lock, has_waited = self._lock, False
        while self.conflicts < _MOST_ATTEMPTS:
            if self.conflicts >= _ATTEMPTS_BEFORE_DATABASE_LOCK:
                yield from lock.acquire(lock_tickets.WHOLE_DATABASE)
            asserted = yield from self._asserted(has_waited)
            if session.state.foreign_keys is False and _may_meet_new_keys(log):
                log.add_pragma(FOREIGN_KEYS_OFF)
            turn = lock.turn_id
            endpoint = EXECUTE._replace(pragmas=log.pragmas) if log.pragmas else EXECUTE
            notes = checked_notes(session, log.write_set, assertion(asserted, waits=turn is None))
            try:
                return (
                    yield from send_write(
                        session, items, endpoint, timeout, notes, self._form(), turn
                    )
                )
            except LockedError:
                yield from lock.wait_for_turn()
                has_waited = True
            except NewerError as newer:
                if isinstance(newer, OldSchemaError):
                    session.database.expire_schema()
                self.conflicts, has_waited = self.conflicts + 1, False
                yield from lock.come_back()
        raise too_busy()


def _rival_locks(regions: frozenset[Region]) -> frozenset[str]:
    """Return the names of the locks that other writers of these regions take."""
    # The lock of a row shares its bucket. Claims share a whole table, but are no reason to lock that.
    return regions | lock_tickets.shared(filter(is_bucket, regions))


def _may_meet_new_keys(log: Log) -> bool:
    """Return whether the server may enforce a foreign key that a write was not planned with."""
    latest = log.schema.latest
    if latest is None or not latest.enforces_foreign_keys:
        return False
    return any(write.schema is not latest for write in log.writes)


def _failure_in(writes: Sequence[Write], results: Sequence[Result]) -> DatabaseError | None:
    """Return the error of the first write that has failed; None if none has."""
    owners = (write for write in writes for _ in write.items)
    for write, result in zip(owners, results, strict=False):
        if result.error is not None:
            return write.failure(result.error)
    return None


def _compare_counts(log: Log, results: Sequence[Result]) -> None:
    """Warn if a rowcount from the sandbox differs from the commit's. An error would make programs repeat it."""
    if results[0].rows_affected < 0:
        return  # the answer was lost
    end = 0
    for write in log.writes:
        start, end = end, end + len(write.items)
        count = results[start].rows_affected
        if end - start > 1:
            count = sum([result.rows_affected for result in results[start:end]])
        if count != write.rowcount and write.is_local and write.rowcount != -1:
            warn(
                f"the transaction is committed, but a write has changed {count} rows and its rowcount was "
                f"{write.rowcount}: check the data. The statement: {write.statement}",
                RowcountWarning,
            )


def needs_replay(log: Log) -> bool:
    """Return whether the commit has to run the transaction again, since a step has an incomplete read set."""
    return not (
        log.has_complete_read_set or all(step.has_complete_read_set for step in log.statements)
    )
