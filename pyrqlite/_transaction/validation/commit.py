"""Commit a transaction: apply its writes if nothing that it has read has changed.

One request asserts that no region of the read set has a newer version, and applies the writes. If the assertion
fails, nothing is applied. That need not be a conflict, since a region holds many rows: `validate` runs the affected
steps again, and if their results are the same, the request is sent again. A transaction without writes validates
only if it has doubts, or results from different times.

Who owns what: a `Committer` lives for one commit, and owns only its count of `conflicts`. It borrows the log, the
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
    OldSchemaError,
    VersionConflict,
    checked_version_bumps,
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
from pyrqlite._plan.conflicts.conflict_ranges import SCHEMA, WRITES_ALL, ConflictRange, is_bucket
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint
from pyrqlite._protocol.endpoints import (
    EXECUTE,
    FOREIGN_KEYS_OFF,
)
from pyrqlite._protocol.foreign_keys_off import check_keys, raise_violation
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement, first_error
from pyrqlite._transaction.log.log_entries import LoggedStatement, Write
from pyrqlite._transaction.log.read_set import OBSERVED
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.validation.deferred_rowids import needs_reset, resolve_rowids
from pyrqlite._transaction.validation.validate import contention_error, has_possibly_stale, validate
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
_MAX_ATTEMPTS = 30
# After more conflicts it is faster if the next transaction takes a lock first.
_ATTEMPTS_BEFORE_LOCK = 2
# After more attempts the others have to wait. Else a transaction that reads a whole table might never end.
_ATTEMPTS_BEFORE_DATABASE_LOCK = 10
# Programs without the driver set no versions. If the first read is older than this, the reads are repeated.
_MAX_UNCHECKED_SECONDS = 0.02


class Committer:
    """The requests that commit one transaction."""

    def __init__(
        self, session: Session, log: StatementLog, workspace: Workspace | None, lock: Lock
    ) -> None:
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
                log.replica_reads.find_consistent_snapshot(self._session, log)
            if self._has_possibly_stale or not log.read_set.has_consistent_snapshot:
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
    def _has_possibly_stale(self) -> bool:
        return has_possibly_stale(self._log, self._workspace, OBSERVED)

    def _validate(
        self, entries: Iterable[LoggedStatement] = (), *, replays: bool = False
    ) -> Flow[int]:
        return validate(self._session, self._log, self._workspace, entries, replays=replays)

    def _entries_to_recheck(self) -> list[LoggedStatement]:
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
        entries = [
            entry
            for entry in read_set.entries(OBSERVED)
            if entry.is_repeatable
            and (entry.rw_sets.tables or (entry.is_local and entry.bound_plan))
            and (
                not (entry.follows_writes and entry.seen_at > recently)
                or (entry.is_local and may_lag)
            )
        ]
        if self._workspace is not None and any(entry.is_local for entry in entries):
            entries += self._workspace.predicates.entries.values()
        return entries

    def _asserted(self, has_waited: bool) -> Flow[dict[ConflictRange, int]]:
        """Validate what is in doubt, and return the versions that the commit has to assert."""
        log = self._log
        needs_recheck = has_waited or not self.conflicts
        entries, replays = self._entries_to_recheck() if needs_recheck else [], needs_replay(log)
        if not (entries or replays or has_waited or self.conflicts or self._has_possibly_stale):
            return log.asserted()
        time = yield from self._validate(entries, replays=replays)
        if not replays:
            return log.asserted()
        conflict_ranges = {WRITES_ALL}
        for entry in log.statements:
            if log.deferred and SCHEMA in entry.rw_sets.write_set:
                continue  # DDL shows no rows, and each conflict would cost a copy
            conflict_ranges |= (
                entry.rw_sets.wide if entry.rw_sets.has_known_tables else entry.rw_sets.read_set
            )
        return log.asserted() | dict.fromkeys(conflict_ranges - {SCHEMA}, time)

    def _apply_and_unlock(self) -> Flow[Sequence[WireResult]]:
        """Apply the writes. The same request deletes the tickets of the lock, and asks whether others wait."""
        session, log, locks = self._session, self._log, self._session.database.locks
        wire_statements = [
            wire_statement for write in log.writes for wire_statement in write.wire_statements
        ]
        if log.checks_keys:
            wire_statements.append(check_keys())
        if tickets := self._lock.tickets:
            granted_ticket = self._lock.granted_ticket
            if others := [each.id for each in tickets if each is not granted_ticket]:
                wire_statements.append(lock_tickets.release(others))
        # Other transactions that read these regions conflict with this one.
        # In the queue, the name of WRITES_ALL is the lock of the database, which may be this one's own.
        shared = log.read_set.observed_among(log.write_set) - {WRITES_ALL}
        schema = session.database.schema_cache.schema
        asks_queue = bool(shared) and schema is not None and QUEUE in schema.tables
        if asks_queue:
            wire_statements.append(lock_tickets.count_waiting(_competing_locks(shared)))
        results = yield from retry_missing_table(
            session, QUEUE, lambda: self._apply_writes(wire_statements)
        )
        self._lock.abandon(is_deleted=True)
        others_wait = asks_queue and bool(results[-1].rows_affected)
        if (
            self.conflicts > _ATTEMPTS_BEFORE_LOCK
            or (locks.has_tickets() and locks.count(_competing_locks(shared)))
            or others_wait
        ):
            # Else a client that never conflicts takes no lock, and starves those that wait for one.
            session.retry_hints.contended_names = shared
        return results

    def _apply_writes(self, wire_statements: Sequence[WireStatement]) -> Flow[Sequence[WireResult]]:
        """Send the writes and the statements for the queue, and return their results."""
        log = self._log
        batch_result = yield from self._send_writes(wire_statements)
        if (error := first_error(batch_result.results)) is None:
            resolve_rowids(log.writes, batch_result.results)
            return batch_result.results
        if (failure := _failure_in(log.writes, batch_result.results)) is not None:
            if isinstance(failure, ProgrammingError) or not isinstance(failure, OperationalError):
                # A write of a pipeline has failed, perhaps since something that was read has changed.
                yield from self._validate()
            raise failure
        raise_violation(batch_result.results[-1].error or "")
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

    def _send_writes(self, wire_statements: Sequence[WireStatement]) -> Flow[BatchResult]:
        """Send the writes; if something that was read is newer, validate it and send them again.

        After `_ATTEMPTS_BEFORE_DATABASE_LOCK` the other clients have to wait meanwhile.
        """
        session, log = self._session, self._log
        timeout = session.options.timeout
        lock, has_waited = self._lock, False
        while self.conflicts < _MAX_ATTEMPTS:
            if self.conflicts >= _ATTEMPTS_BEFORE_DATABASE_LOCK:
                yield from lock.acquire(lock_tickets.WHOLE_DATABASE)
            asserted = yield from self._asserted(has_waited)
            if session.state.foreign_keys is False and _may_meet_new_keys(log):
                log.add_pragma(FOREIGN_KEYS_OFF)
            granted_ticket = lock.ticket_id
            endpoint = EXECUTE._replace(pragmas=log.pragmas) if log.pragmas else EXECUTE
            version_bumps = checked_version_bumps(
                session, log.write_set, assertion(asserted, waits=granted_ticket is None)
            )
            try:
                return (
                    yield from send_write(
                        session,
                        wire_statements,
                        endpoint,
                        timeout,
                        version_bumps,
                        self._form(),
                        granted_ticket,
                    )
                )
            except LockedError:
                yield from lock.wait_for_grant()
                has_waited = True
            except VersionConflict as newer:
                if isinstance(newer, OldSchemaError):
                    session.database.expire_schema()
                self.conflicts, has_waited = self.conflicts + 1, False
                yield from lock.requeue()
        raise contention_error()


def _competing_locks(conflict_ranges: frozenset[ConflictRange]) -> frozenset[str]:
    """Return the names of the locks that other writers of these regions take."""
    # The lock of a row shares its bucket. Claims share a whole table, but are no reason to lock that.
    return conflict_ranges | lock_tickets.shared(filter(is_bucket, conflict_ranges))


def _may_meet_new_keys(log: StatementLog) -> bool:
    """Return whether the server may enforce a foreign key that a write was not planned with."""
    latest = log.schema.latest
    if latest is None or not latest.enforces_foreign_keys:
        return False
    return any(write.schema is not latest for write in log.writes)


def _failure_in(writes: Sequence[Write], results: Sequence[WireResult]) -> DatabaseError | None:
    """Return the error of the first write that has failed; None if none has."""
    owners = (write for write in writes for _ in write.wire_statements)
    for write, result in zip(owners, results, strict=False):
        if result.error is not None:
            return write.failure(result.error)
    return None


def _compare_counts(log: StatementLog, results: Sequence[WireResult]) -> None:
    """Warn if a rowcount from the sandbox differs from the commit's. An error would make programs repeat it."""
    if results[0].rows_affected < 0:
        return  # the answer was lost
    end = 0
    for write in log.writes:
        start, end = end, end + len(write.wire_statements)
        count = results[start].rows_affected
        if end - start > 1:
            count = sum([result.rows_affected for result in results[start:end]])
        if count != write.rowcount and write.is_local and write.rowcount != -1:
            warn(
                f"the transaction is committed, but a write has changed {count} rows and its rowcount was "
                f"{write.rowcount}: check the data. The statement: {write.statement}",
                RowcountWarning,
            )


def needs_replay(log: StatementLog) -> bool:
    """Return whether the commit has to run the transaction again, since a step has an incomplete read set."""
    return not (
        log.has_complete_read_set or all(entry.has_complete_read_set for entry in log.statements)
    )
