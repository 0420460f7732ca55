"""A transaction from its beginning to its end. Its writes are applied only at the commit.

    IDLE -> ACTIVE -> COMMITTING -> ENDED
              |           |
              +-> FAILED <+-> REFUSED

A rollback leads from any status to ENDED. A transaction is *explicit* if the program has asked for it, as with
BEGIN; an *implicit* one is begun by the driver for a statement.

The `Transaction` owns the status, the log, the workspace and the lock. The code in `statements/` and `validation/`
uses those, but assigns none of its fields.

rule                                                      without it

After a failed commit, a second commit fails too.         It would succeed and store nothing.

A conflict or an interrupted write fails the whole        The program could commit the remaining part.
transaction.

`rollback` sends nothing.                                 A cancelled task could not end its transaction.

A forked process cannot commit the writes that it has     Parent and child would both apply them.
inherited.

A conflict is remembered in the session: the next         A retry could meet the same conflict for ever.
transaction reads at the leader, and may lock first.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress
from typing import Protocol, TypeVar

from pyrqlite._cluster.dns_pinning import ClusterMovedError
from pyrqlite._database.delivery.dry_run import DryRun, dry_run
from pyrqlite._database.delivery.request_builder import SqlRequest
from pyrqlite._database.delivery.retry_guard import record_conflict
from pyrqlite._database.leases import Lock
from pyrqlite._database.schema_loader import schema_after
from pyrqlite._database.state.session import Session
from pyrqlite._database.state.transaction_mode import Isolation
from pyrqlite._database.system_tables.lock_tickets import WHOLE_DATABASE, named_lock
from pyrqlite._database.try_lock import try_name
from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.plan import Plan
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._sql.schema import Schema
from pyrqlite._transaction.dry_run_cost import DryRunCost
from pyrqlite._transaction.key_checks import KeyChecks
from pyrqlite._transaction.log.log_entries import LoggedStatement, Write
from pyrqlite._transaction.log.read_set import Dependency, VersionProbe
from pyrqlite._transaction.log.statement_log import StatementLog, TransactionReplica
from pyrqlite._transaction.log.version_probe import take_probe
from pyrqlite._transaction.migration_lock import Migration
from pyrqlite._transaction.pending_schema import PendingSchema
from pyrqlite._transaction.read_policy import ReadPolicy
from pyrqlite._transaction.reflection_cache import ReflectionCache
from pyrqlite._transaction.validation.commit import Committer
from pyrqlite._transaction.validation.validate import has_possibly_stale, validate
from pyrqlite._transaction.workspace.workspace import Workspace
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    DatabaseError,
    Error,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    RowcountWarning,
    SerializationError,
)
from pyrqlite.events import record_commit

T = TypeVar("T")
_OF_STATEMENT = "_pyrqlite_statement"


class Status(enum.Enum):
    """Where a transaction is in its life."""

    IDLE = enum.auto()  # it is implicit, and has nothing to apply or to validate
    ACTIVE = enum.auto()
    FAILED = enum.auto()  # statements raise until it is rolled back
    COMMITTING = enum.auto()
    # Its commit met a conflict, and fails again; any other statement begins anew.
    REFUSED = enum.auto()
    ENDED = enum.auto()


# In Python 3.11, a member takes as long to get from its class as a call takes.
IDLE, ACTIVE, FAILED, COMMITTING, REFUSED, ENDED = Status


class Participant(Protocol):
    """A local database that commits after the cluster, and follows the savepoints of the transaction."""

    def join(self, savepoints: int) -> None: ...
    def keep_savepoints(self, count: int) -> None: ...
    def rollback_to(self, count: int) -> None: ...
    def prepare_commit(self) -> None: ...
    def commit(self) -> None: ...
    def rollback(self) -> None: ...


class Transaction:
    """One transaction of a session. Only this class sets its fields."""

    # The connection's sandbox, once the transaction has used TEMP objects or attached files there.
    joined: Participant | None = None
    pending_schema = PendingSchema()
    # `discard` ran to its end. If a signal handler interrupted it, the session calls it again.
    is_cleaned_up = False

    def __init__(
        self,
        session: Session,
        isolation: Isolation,
        *,
        is_explicit: bool = False,
        ends_with_release: bool = False,
        is_block: bool = False,
    ) -> None:
        self._session = session
        self._status = ACTIVE
        # Its status is IDLE or ACTIVE.
        self.takes_statements = True
        # Why it has failed.
        self.error: Exception | None = None
        # How often its commit was refused because a region was newer.
        self.conflicts = 0
        replica: TransactionReplica | None = session.database.replica  # type: ignore[assignment]
        self.log = StatementLog(isolation, None if replica is None else replica.begin())
        # What gives results without the server, from the first write on.
        self.workspace: Workspace | None = None
        self.lock = Lock(session)
        self.read_policy = ReadPolicy(session, self.log, self.lock, is_explicit)
        self.dry_runs = DryRunCost()
        # The query of a split write is running.
        self.is_splitting = False
        # Set by its first `migration` block; decides when to lock the database.
        self.migration: Migration | None = None
        # SAVEPOINT has begun it, so the release of that savepoint commits it.
        self._ends_with_release = ends_with_release
        # A `transaction()` block has begun it. If that ends without an error, all of it must be applied.
        self._is_block = is_block

    @cached_property
    def reflection(self) -> ReflectionCache:
        """What answers questions about the schema after its own DDL."""
        return ReflectionCache()

    @cached_property
    def key_checks(self) -> KeyChecks:
        """What answers `PRAGMA foreign_key_check(table)` after its own writes."""
        return KeyChecks()

    @property
    def is_explicit(self) -> bool:
        """Whether the application asked for this transaction, so that BEGIN may not replace it."""
        return self.read_policy.is_explicit

    @property
    def status(self) -> Status:
        """Where it is in its life."""
        if self.takes_statements and not self.read_policy.is_explicit and self.log.is_empty:
            return IDLE
        return self._status

    def _leave(self, status: Status) -> None:
        self.takes_statements, self._status = False, status
        self._end_snapshot()

    def _end_snapshot(self) -> None:
        if self.log.replica_reads is not None:
            self.log.replica_reads.end_snapshot()

    @property
    def is_open(self) -> bool:
        """Whether it waits for a commit or a rollback."""
        return self.status in (ACTIVE, FAILED)

    @property
    def has_only_read(self) -> bool:
        """Whether it is implicit, has no savepoint, and has neither written nor failed."""
        log = self.log
        return not (self.read_policy.is_explicit or log.writes or log.savepoints or self.error)

    def become_block(self) -> None:
        """Hand this transaction to a `transaction()` block. The commit still validates the earlier reads."""
        self.read_policy.is_explicit = self._is_block = True

    def postpone(self) -> None:
        """Leave it to the next statement whether a transaction begins, if this one is still empty.

        With the levels of `sqlite3` only a write begins one. That then goes on with this one.
        """
        if self.log.is_empty and not self.log.checks_keys:
            self.read_policy.is_explicit = False

    def resume(self, *, writes: bool) -> Transaction | None:
        """Go on after `postpone` if the next statement `writes`. Else end, and return None."""
        self.read_policy.is_explicit = True
        if not writes:
            self.discard()
        return self if writes else None

    # Commit

    def commit(self) -> Flow[None]:
        """Apply the writes, and end the transaction. After an error, a second commit fails too.

        Raises SerializationError if it would read something else now; then nothing is applied.
        """
        if self._session.pipelines:
            raise NotSupportedError("commit after the pipeline block, not inside of it")
        try:
            yield from self._commit()
        except Error as error:
            self._stay_failed(error)
            raise
        except RowcountWarning:  # a filter has made it an error, but all is applied
            raise
        except BaseException:  # a signal handler may raise any class
            self._stay_failed(OperationalError("the commit was interrupted: roll back"))
            raise

    def _stay_failed(self, error: Error) -> None:
        """Wait for a rollback. Else a repeated commit would succeed, and store nothing."""
        session = self._session
        # A program for `sqlite3` believes that its writes are still there, and may add more.
        expects_writes = (
            session.mode.locking_policy.conflict_needs_rollback
            or session.compatibility.conflict_needs_rollback
        )
        is_refused = isinstance(error, SerializationError) and not expects_writes
        self.error = error
        self._leave(REFUSED if is_refused else FAILED)

    def commit_after(self, flow: Flow[T]) -> Flow[T]:
        """Run `flow`, which has all statements of a transaction of the driver, and commit."""
        try:
            result = yield from flow
        except SerializationError as error:
            record_commit(1)
            self._remember_conflict(error)
            yield from self.abort(error)
            raise
        else:
            yield from self._commit()
            return result
        finally:
            self.discard()

    def _commit(self) -> Flow[None]:
        commit = Committer(self._session, self.log, self.workspace, self.lock)
        self._leave(COMMITTING)
        is_lost = False
        try:
            if self.error is not None:
                raise self.error
            yield from (
                commit.run() if self.joined is None else self._commit_both(commit, self.joined)
            )
        except SerializationError as error:
            is_lost = True
            self._remember_conflict(error)
            yield from self.lock.release()
            raise
        finally:
            self.discard()
            self.conflicts = commit.conflicts or int(is_lost)
            record_commit(self.conflicts)
        self._session.retry_hints.clear_conflict()

    def _commit_both(self, commit: Committer, sandbox: Participant) -> Flow[None]:
        """Commit the cluster's writes, and then the private ones. A crash between the two loses the latter."""
        try:
            sandbox.prepare_commit()
        except Error:
            yield from self.lock.release()
            raise
        try:
            yield from commit.run()
        except RowcountWarning:  # a filter has made it an error, but all is applied
            sandbox.commit()
            raise
        try:
            sandbox.commit()
        except Error as error:
            partial = OutcomeUnknownError(
                f"the cluster has committed, but an attached file has not: {error}"
            )
            partial.applied = True
            raise partial from None

    def _remember_conflict(self, error: SerializationError) -> None:
        """Let the next transaction read at the leader, and lock what this one had a conflict about."""
        self._session.retry_hints.record_conflict(error)
        self._session.database.row_keys.clear()

    # Roll back and abort

    def rollback(self) -> None:
        """End the transaction without its writes.

        It sends nothing, so a cancelled task can call it. `release_locks` then lets other processes go on.
        """
        if isinstance(self.error, SerializationError):
            self._remember_conflict(self.error)
        elif self.log.has_used_data:  # it was the next one
            self._session.retry_hints.clear_conflict()
        self.discard()

    def discard(self) -> None:
        """End the transaction, and learn nothing from it for the next one."""
        self._leave(ENDED)
        self.lock.abandon()
        self._close_workspace()
        if self.joined is not None:
            self.joined.rollback()
        self.joined, self.is_cleaned_up = None, True

    def _close_workspace(self) -> None:
        workspace, self.workspace = self.workspace, None
        if workspace is not None:
            workspace.close()

    def restart_first_statement(self) -> None:
        """Forget the first statement, whose result the program has not seen. Locks and savepoints stay."""
        self._end_snapshot()
        self._close_workspace()
        replica: TransactionReplica | None = self._session.database.replica  # type: ignore[assignment]
        self.log = self.read_policy.log = self.log.without_statements(
            None if replica is None else replica.begin()
        )
        self.pending_schema = PendingSchema()

    def abort(self, error: Exception) -> Flow[None]:
        """Let the transaction fail, and release its lock: nobody need wait for the rollback."""
        self.fail(error)
        yield from self.lock.release()

    def fail(self, error: Exception) -> None:
        """Refuse all further statements, and let a commit raise `error`. Its lock is not kept any more."""
        if self._status is not ENDED:
            self.error = error
            self._leave(FAILED)
            self.lock.abandon()
            if isinstance(error, SerializationError):
                record_conflict(error)

    def resolve(self, error: Error, resolutions: Set[str]) -> Flow[None]:
        """Undo what SQLite undoes after a violation with one of these resolutions. If in doubt, abort."""
        if "ROLLBACK" in resolutions:
            yield from self.abort(error)
            if len(resolutions) == 1 and not self._is_block:
                self.rollback()

    # Private tables

    def join(self, sandbox: Participant) -> None:
        """Have the next statement in the connection's sandbox belong to this transaction."""
        self.check_usable()
        self.joined, self.read_policy.is_explicit = sandbox, True  # now it waits for a commit
        sandbox.join(len(self.log.savepoints))

    def leave_to_parent(self) -> None:
        """Prevent that a forked process commits what its parent commits too."""
        joined, self.joined = self.joined, None
        if joined is not None or self.log.writes:
            self.fail(
                OperationalError(
                    "this transaction was open at the fork, and belongs to the parent process; this process has "
                    "applied nothing. Open a connection after the fork"
                )
            )

    # Savepoints

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """Return a block whose writes are undone if it raises an error."""
        self.check_usable()
        self.savepoint(_OF_STATEMENT)
        try:
            yield
        except BaseException:
            if self.takes_statements:
                self.rollback_to(_OF_STATEMENT)
            raise
        finally:
            if self.log.has_savepoint(_OF_STATEMENT):
                self.log.release(_OF_STATEMENT)

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        with self._failing_if_interrupted():
            if self.joined is not None:
                self.joined.keep_savepoints(len(self.log.savepoints))
            self.log.savepoint(name)

    def release(self, name: str) -> Flow[None]:
        """Remove a savepoint and those after it. If it has begun the transaction, commit."""
        with self._failing_if_interrupted():
            self.log.release(name)
        if self.log.replica_reads is not None and not self.read_policy.keeps_snapshot():
            self.log.replica_reads.release_snapshot()  # an implicit transaction has no savepoint left
        if self._ends_with_release and not self.log.savepoints:
            yield from self.commit()

    def rollback_to(self, name: str) -> None:
        """Undo the writes after a savepoint, which stays. A failed transaction stays failed."""
        with self._failing_if_interrupted():
            undone = self.log.rollback_to(name)
            if self.joined is not None:
                self.joined.rollback_to(len(self.log.savepoints))
            if self.workspace is not None:
                self.workspace.show_undone(undone)
            ddl = self.log.last_ddl
            self.pending_schema = PendingSchema(None if ddl is None else ddl.schema_after)

    @contextmanager
    def _failing_if_interrupted(self) -> Iterator[None]:
        """Fail after an error of a signal handler: a part of the statement may have happened."""
        try:
            yield
        except Error:
            raise
        except BaseException:
            self.fail(OperationalError("a statement about a savepoint was interrupted: roll back"))
            raise

    # Statements

    def check_usable(self) -> None:
        """Raise OperationalError if the transaction has failed or ended."""
        if self._status is FAILED and isinstance(self.error, ClusterMovedError):
            if not (self.read_policy.is_explicit or self.log.writes or self.log.savepoints):
                self._leave(REFUSED)  # a program that only reads never rolls back
            raise self.error
        if self._status is FAILED:
            raise OperationalError(
                f"the transaction has failed, and has to be rolled back before anything else: {self.error}"
            ) from self.error
        if self._status is ENDED:
            raise OperationalError(
                "the transaction was rolled back, by another task, while this statement ran: it has no effect. "
                "Open a connection for each task"
            )

    @contextmanager
    def validating_reads(self) -> Iterator[None]:
        """Have the commit validate the reads of a block even at READ COMMITTED: a write stores their rows."""
        before, self.is_splitting = self.is_splitting, True
        try:
            yield
        finally:
            self.is_splitting = before

    def probe(self) -> VersionProbe | None:
        """Return what a request adds to its snapshot, so that `check_consistent` needs none of its own."""
        return (
            self.log.read_set.probe()
            if self.read_policy.needs_consistent_snapshot(self.workspace)
            else None
        )

    def check_consistent(self, dependency: Dependency = Dependency.OBSERVED) -> Flow[None]:
        """Raise SerializationError if what was read was never the state of the database."""
        log, workspace = self.log, self.workspace
        if (
            has_possibly_stale(log, workspace, dependency)
            or not log.read_set.has_consistent_snapshot
        ):
            yield from validate(self._session, log, workspace, dependency=dependency)

    def validate(self, entries: Iterable[LoggedStatement]) -> Flow[int]:
        """Run these steps again, and all in doubt. Raises SerializationError if a result has changed."""
        return validate(self._session, self.log, self.workspace, entries)

    def lock_name(self, name: str, *, wait: bool) -> Flow[bool]:
        """Take a lock that the program has named. Without `wait`, return False if another transaction has it."""
        # Otherwise a block would replace the transaction and lose the lock.
        self.read_policy.is_explicit = True
        self._end_snapshot()
        if not wait:
            return (yield from try_name(self._session, self.lock, name))
        yield from self.abort_on_conflict(self.lock.acquire(named_lock(name)))
        return True

    def begin_migration(self) -> None:
        """Treat the rest of the transaction as a migration, which nobody runs again after a conflict."""
        self.migration = self.migration or Migration(self.log)

    def lock_for_migration(self, plan: Plan) -> Flow[None]:
        """Make other writers wait if this is a migration, and its next statement needs that."""
        before = self.log.schema.base
        if self.migration is None or before is None or self.lock.has_database:
            return
        if self.migration.needs_lock(plan, before):
            yield from self.lock.acquire(WHOLE_DATABASE)
            if self.workspace is not None:  # it lacks what others have written until now
                yield from self.validate(self.workspace.predicates.leave_follower())

    def add(self, write: Write) -> None:
        """Append a write."""
        if not self.takes_statements:
            self.check_usable()
        self._end_snapshot()
        self.log.add_write(write)
        if write.definition is not None:
            self.pending_schema = self.pending_schema.after(write.definition, write.schema_after)

    def workspace_for(self, schema: Schema | None) -> Workspace:
        """Return the workspace for a statement that was planned with this schema. Raises NeedsServer."""
        if not self.takes_statements:
            self.check_usable()
        if self.log.changes_schema:
            schema = self.log.schema.base  # the workspace begins without the DDL
        if schema is None:
            raise NeedsServer("the user may not read the schema")
        if self._session.retry_hints.has_failed_write:
            raise NeedsServer("a write of the last transaction has failed at its commit")
        if (workspace := self.workspace) is None:
            workspace = self.workspace = Workspace(self._session, self.log, schema)
        elif schema is not workspace.schema:
            workspace.check_schema(schema)
        if self.dry_runs.rows != workspace.cost:
            workspace.raise_limits(self.dry_runs.rows)
        return workspace

    def run_after_writes(
        self, wire_statements: Sequence[WireStatement], writes: Sequence[Write] | None = None
    ) -> Flow[DryRun]:
        """Return the results of `wire_statements` in a dry run after the writes so far, or after these.

        If one of those fails now, or has another result than it had, this aborts and raises.
        """
        session, log = self._session, self.log
        earlier = log.writes if writes is None else writes
        self.dry_runs.add(earlier)
        request, probe = SqlRequest(), self.probe()
        probed = None if probe is None else request.add(probe.wire_statement)
        places = [(write, request.extend(write.dry_run_statements)) for write in earlier]
        asked = request.extend(wire_statements)
        clock, results = yield from dry_run(session, request.wire_statements, pragmas=log.pragmas)
        time = take_probe(session, log, clock, probe, None if probed is None else results[probed])
        self.check_usable()
        try:
            for write, place in places:
                write.check(results[place])
        except DatabaseError as error:
            yield from self.abort(error)
            raise
        if probe is not None and writes is None:
            log.read_set.mark_constraints_revalidated(time)
        return DryRun(clock, results[asked])

    def abort_on_conflict(self, flow: Flow[T]) -> Flow[T]:
        """Run a flow that may validate, outside of a statement."""
        try:
            return (yield from flow)
        except SerializationError as error:
            yield from self.abort(error)
            raise

    def own_schema(self) -> Flow[Schema]:
        """Return the schema after the transaction's DDL, loading it if necessary."""
        schema = self.pending_schema.current
        if schema is None:
            with suppress(NeedsServer):
                workspace = self.workspace_for(self.log.schema.base)
                schema = yield from self.abort_on_conflict(workspace.own_schema())
        if schema is None:
            schema = yield from schema_after(
                self._session, self.log.dry_run_statements, pragmas=self.log.pragmas
            )
        self.pending_schema = PendingSchema(schema)
        return schema
