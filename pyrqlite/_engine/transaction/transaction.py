"""A transaction from its beginning to its end. The server knows nothing of it before the commit.

    IDLE -> ACTIVE -> COMMITTING -> ENDED
              |           |
              +-> FAILED <+-> REFUSED

A rollback leads from any status to ENDED.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence, Set
from contextlib import contextmanager, suppress
from typing import TypeVar

from pyrqlite._cluster.names import ClusterMovedError
from pyrqlite._engine.dry_run import DryRun, dry_run
from pyrqlite._engine.schema import check_version, schema_after
from pyrqlite._engine.session import Session
from pyrqlite._engine.transaction.commit import Commit, make_consistent
from pyrqlite._engine.transaction.dry_run_cost import DryRunCost
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.lock_queue import named_lock
from pyrqlite._engine.transaction.locks import Lock
from pyrqlite._engine.transaction.migration import Migration
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.reflection import Reflection
from pyrqlite._engine.transaction.steps import Write, conflict
from pyrqlite._engine.transaction.workspace.workspace import Workspace
from pyrqlite._plan.clauses import names_in
from pyrqlite._plan.plan import Plan, WritePlan
from pyrqlite._plan.regions import Region
from pyrqlite._plan.syntax import only_adds
from pyrqlite._plan.workspace.covers import NeedsServer
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.io import Flow
from pyrqlite.errors import (
    Error,
    NotSupportedError,
    OperationalError,
    RowcountWarning,
    SerializationError,
)
from pyrqlite.events import note_commit

T = TypeVar("T")


class Status(enum.Enum):
    """Where a transaction is in its life."""

    IDLE = enum.auto()  # it began by itself, and has nothing to apply or to validate
    ACTIVE = enum.auto()
    FAILED = enum.auto()  # statements raise until it is rolled back
    COMMITTING = enum.auto()
    # Its commit met a conflict, and fails again; any other statement begins anew.
    REFUSED = enum.auto()
    ENDED = enum.auto()


class Transaction:
    """One transaction of a session. Only this class sets its fields and `session.transaction`.

    `begin` and `for_statement` make it that of the session. The constructor alone makes one for the driver's use.
    """

    def __init__(
        self, session: Session, isolation: Isolation, *, is_explicit: bool = False
    ) -> None:
        self._session = session
        self._status = Status.ACTIVE
        # The program has asked for it, so BEGIN may not replace it.
        self.is_explicit = is_explicit
        # Why it has failed.
        self.error: Exception | None = None
        # How often its commit has met something newer.
        self.conflicts = 0
        self.history = History(isolation)
        self.lock = Lock(session)
        # The schema after its own DDL, if that is known.
        self.schema: Schema | None = None
        # An earlier one, if DDL has only added to it since, and the names in that DDL.
        self._earlier_schema: Schema | None = None
        self._added_names: set[str] = set()
        self.dry_runs = DryRunCost()
        self.reflection = Reflection()
        # From its first `migration` block on.
        self.migration: Migration | None = None
        # SAVEPOINT has begun it, so the release of that savepoint commits it.
        self._ends_with_release = False
        # A `transaction()` block has begun it. If that ends without an error, all of it must be applied.
        self._is_block = False

    @property
    def status(self) -> Status:
        """Where it is in its life."""
        if self._status is Status.ACTIVE and not self.is_explicit and self.history.is_empty:
            return Status.IDLE
        return self._status

    @property
    def is_open(self) -> bool:
        """Whether it waits for a commit or a rollback."""
        return self.status in (Status.ACTIVE, Status.FAILED)

    @property
    def has_only_read(self) -> bool:
        """Whether it began by itself, and has neither written nor failed."""
        history = self.history
        return not (self.is_explicit or history.writes or history.savepoints or self.error)

    # Begin

    @classmethod
    def begin(
        cls, session: Session, *, ends_with_release: bool = False, is_block: bool = False
    ) -> Transaction:
        """Begin an explicit transaction.

        It replaces one that began by itself and has only read. Raises OperationalError if another one is open.
        """
        cls.drop_refused(session)
        if (old := session.transaction) is not None:
            if old.is_explicit or old.history.writes or old.history.savepoints:
                raise OperationalError("cannot start a transaction within a transaction")
            old.check_usable()
            old.discard()
        transaction = session.transaction = cls(session, session.mode.isolation, is_explicit=True)
        transaction._ends_with_release = ends_with_release
        transaction._is_block = is_block
        return transaction

    @classmethod
    def for_statement(cls, session: Session, *, writes: bool = True) -> Transaction | None:
        """Return the transaction of the next statement, and begin one if the mode says so.

        `writes` says whether the statement writes rows. Returns None if it is applied at once.
        """
        cls.drop_refused(session)
        mode, old = session.mode, session.transaction
        if mode.like_sqlite3 and old is not None and old.status is Status.IDLE:  # see `postpone`
            old.is_explicit = True
            if not writes:
                old.discard()
        if session.transaction is None and not mode.autocommit and (writes or mode.is_always_open):
            session.transaction = cls(session, mode.isolation, is_explicit=mode.like_sqlite3)
        return session.transaction

    def postpone(self) -> None:
        """Leave it to the next statement whether a transaction begins, if this one is still empty.

        With the levels of `sqlite3` only a write begins one. That then goes on with this one.
        """
        if self.history.is_empty and not self.history.checks_keys:
            self.is_explicit = False

    @staticmethod
    def drop_refused(session: Session) -> None:
        """End a transaction whose commit was refused: the program goes on, or runs it again, as with PostgreSQL."""
        if session.transaction is not None and session.transaction._status is Status.REFUSED:
            session.transaction.discard()

    # Commit

    def commit(self) -> Flow[None]:
        """Apply the writes, and end the transaction. After an error, a second commit fails too.

        Raises SerializationError if it would read something else now; then nothing is applied.
        """
        session = self._session
        if session.is_pipelined:
            raise NotSupportedError("commit after the pipeline block, not inside of it")
        try:
            session.transaction = None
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
        expects_writes = session.mode.like_sqlite3 or session.has_sqlite3_interface
        is_refused = isinstance(error, SerializationError) and not expects_writes
        session.transaction = self
        self._status, self.error = Status.REFUSED if is_refused else Status.FAILED, error

    def commit_after(self, flow: Flow[T]) -> Flow[T]:
        """Run `flow`, which has all statements of a transaction of the driver, and commit."""
        try:
            result = yield from flow
        except SerializationError as error:
            note_commit(1)
            self._note_conflict(error)
            yield from self.abort(error)
            raise
        else:
            yield from self._commit()
            return result
        finally:
            self.discard()

    def _commit(self) -> Flow[None]:
        commit = Commit(self._session, self.history, self.lock)
        self._status = Status.COMMITTING
        is_lost = False
        try:
            if self.error is not None:
                raise self.error
            yield from commit.run()
        except SerializationError as error:
            is_lost = True
            self._note_conflict(error)
            yield from self.lock.release()
            raise
        finally:
            self.discard()
            self.conflicts = commit.conflicts or int(is_lost)
            note_commit(self.conflicts)
        self._session.has_conflicted = self._session.has_failed_write = False

    def _note_conflict(self, error: SerializationError) -> None:
        """Let the next transaction read at the leader, and lock what this one had a conflict about."""
        session = self._session
        session.has_conflicted = True
        session.has_failed_write = error.sqlite_errorname != "SQLITE_BUSY_SNAPSHOT"
        # Every reader of a table depends on its unspecified rows. Clients that use other rows need not wait.
        session.contended_names = frozenset(
            name for name in error.names if not Region(name).is_unspecified_rows
        )
        session.database.row_keys.clear()

    # Roll back and abort

    def rollback(self) -> None:
        """End the transaction without its writes.

        It sends nothing, so a cancelled task can call it. `release_locks` then lets other processes go on.
        """
        if isinstance(self.error, SerializationError):
            self._note_conflict(self.error)
        elif self.history.has_used_data:  # it was the next one; a pool's ping is not
            self._session.has_conflicted = self._session.has_failed_write = False
        self.discard()

    def discard(self) -> None:
        """End the transaction, and learn nothing from it for the next one."""
        self._status = Status.ENDED
        self.lock.abandon()
        self.history.attach(None)
        if self._session.transaction is self:
            self._session.transaction = None

    def abort(self, error: Exception) -> Flow[None]:
        """Let the transaction fail, and release its lock: nobody need wait for the rollback."""
        self.fail(error)
        yield from self.lock.release()

    def fail(self, error: Exception) -> None:
        """Refuse all further statements, and let a commit raise `error`. Its lock is not kept any more."""
        if self._status is not Status.ENDED:
            self._status, self.error = Status.FAILED, error
            self.lock.abandon()

    def resolve(self, error: Error, resolutions: Set[str]) -> Flow[None]:
        """Undo what SQLite undoes after a violation with one of these resolutions. If in doubt, abort."""
        if "ROLLBACK" in resolutions:
            yield from self.abort(error)
            if len(resolutions) == 1 and not self._is_block:
                self.rollback()

    # Savepoints

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        with self._failing_if_interrupted():
            self.history.savepoint(name)

    def release(self, name: str) -> Flow[None]:
        """Remove a savepoint and those after it. If it has begun the transaction, commit."""
        with self._failing_if_interrupted():
            self.history.release(name)
        if self._ends_with_release and not self.history.savepoints:
            yield from self.commit()

    def rollback_to(self, name: str) -> None:
        """Undo the writes after a savepoint, which stays. A failed transaction stays failed."""
        with self._failing_if_interrupted():
            self.history.rollback_to(name)
            self.schema = self._earlier_schema = None
            if (ddl := self.history.last_ddl) is not None:
                self.schema = ddl.schema_after

    @contextmanager
    def _failing_if_interrupted(self) -> Iterator[None]:
        """Fail after an error of a signal handler: the history may have followed, and the workspace not."""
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
        if self._status is Status.FAILED and isinstance(self.error, ClusterMovedError):
            if not (self.is_explicit or self.history.writes or self.history.savepoints):
                self._status = Status.REFUSED  # a program that only reads never rolls back
            raise self.error
        if self._status is Status.FAILED:
            raise OperationalError(
                f"the transaction has failed, and has to be rolled back before anything else: {self.error}"
            )
        if self._status is Status.ENDED:
            raise OperationalError(
                "the transaction was rolled back, by another task, while this statement ran: it has no effect. "
                "Open a connection for each task"
            )

    def shows_one_state(self) -> bool:
        """Return whether each result is validated against the earlier ones before the program sees it.

        A transaction that began by itself may only read and never commit. It must not fail for that, unless it
        is inside a block, which is a savepoint there.
        """
        is_asked_for = self.is_explicit or bool(self.history.savepoints)
        return is_asked_for and self.history.isolation is Isolation.SERIALIZABLE

    def accepts_follower(self) -> bool:
        """Return whether writes may run on a follower's rows. The commit validates them, and may conflict."""
        return (
            self.history.isolation is Isolation.SERIALIZABLE
            and self.lock.holder is None  # else it must see the last holder's writes
            and not (self._session.has_conflicted or self._session.mode.like_sqlite3)
        )

    def probes(self) -> list[Item]:
        """Return what a request adds to its snapshot, so that `check_consistent` needs none of its own."""
        read_set = self.history.read_set
        return (
            [read_set.probe()]
            if read_set.watched or (not read_set.is_empty and self.shows_one_state())
            else []
        )

    def confirm(self, results: Sequence[Result], time: int) -> None:
        """Take the results of `probes`, from a snapshot of this time."""
        for result in results:
            self.history.read_set.confirm(result, time)

    def advance(self, results: Sequence[Result], time: int) -> None:
        """Do as `confirm`, for a snapshot of which the program learns something.

        A new key or the success of a write rests on no region, but may contradict an earlier result. So those
        have to hold at this time too.
        """
        self.confirm(results, time)
        if self.shows_one_state():
            self.history.read_set.add({}, time)

    def check_consistent(self) -> Flow[None]:
        """Abort and raise SerializationError if what was read was never the state of the database."""
        if not self.history.is_consistent:
            try:
                yield from make_consistent(self._session, self.history)
            except SerializationError as error:
                yield from self.abort(error)
                raise

    def check_premises(self) -> Flow[None]:
        """Raise SerializationError if others are known to have made an earlier INSERT impossible."""
        broken = yield from self.history.premises.take_broken(self._session)
        for premise in broken:
            if premise.statement is not None and not premise.needs_dry_run:
                raise conflict(premise.statement, frozenset())
        if any(premise.needs_dry_run for premise in broken):
            yield from self.run_after_writes([])  # it raises if the INSERT fails now
        if broken and self.history.workspace is not None:
            yield from self.history.workspace.refresh()  # REPLACE, say, succeeds all the same

    def lock_name(self, name: str) -> Flow[None]:
        """Wait for a lock that the program has named."""
        self.is_explicit = True  # else a block would replace the transaction, and lose the lock
        self.lock.abandon_optional()  # no commit validates what the name stands for
        yield from self.lock.acquire(named_lock(name))

    def begin_migration(self) -> None:
        """Treat the rest of the transaction as a migration, which nobody runs again after a conflict."""
        self.migration = self.migration or Migration(self.history)

    def hold_for(self, plan: Plan) -> Flow[None]:
        """Make other writers wait if this is a migration, and its next statement needs that."""
        before = self.history.schemas.latest
        if self.migration is None or before is None or self.lock.has_hold:
            return
        if self.migration.needs_hold(plan, before):
            yield from self.lock.lease()
            if self.history.workspace is not None:  # it lacks what others have written until now
                yield from self.abort_on_conflict(self.history.workspace.refresh())

    def add(self, write: Write) -> None:
        """Append a write."""
        self.check_usable()
        self.history.add_write(write)
        if write.definition is not None:
            if self.schema is not None:
                self._earlier_schema, self._added_names = self.schema, set()
            self._added_names |= names_in(write.definition.tree)
            if not only_adds(write.definition):
                self._earlier_schema = None
            self.schema = write.schema_after

    def workspace(self, schema: Schema | None) -> Workspace:
        """Return the workspace for a statement that was planned with this schema. Raises NeedsServer."""
        self.check_usable()
        if self.history.changes_schema:
            schema = self.history.schemas.latest  # the workspace begins without the DDL
        if schema is None:
            raise NeedsServer("the user may not read the schema")
        if self._session.has_failed_write:
            raise NeedsServer("a write of the last transaction has failed at its commit")
        if (workspace := self.history.workspace) is None:
            workspace = Workspace(self._session, self.history, schema)
            self.history.attach(workspace)
        workspace.check_schema(schema)
        return workspace

    def run_after_writes(self, items: Sequence[Item]) -> Flow[DryRun]:
        """Return the results of `items` in a dry run after the writes so far.

        If one of those fails now, or has another result than it had, this aborts and raises.
        """
        self.dry_runs.add(self.history.writes)
        earlier = self.history.dry_run_items
        probes = self.probes()
        found = yield from dry_run(
            self._session, [*probes, *earlier, *items], has_keys_off=self.history.has_keys_off
        )
        check_version(self._session, found.clock)
        self.history.schemas.note_version(found.clock)
        self.advance(found.results[: len(probes)], found.time)
        found = found._replace(results=found.results[len(probes) :])
        self.check_usable()
        error = self.history.failure_in(found.results) or self.history.change_in(found.results)
        if error is not None:
            yield from self.abort(error)
            raise error
        self.history.premises.note_dry_run(found.time)
        return found._replace(results=found.results[len(earlier) :])

    def abort_on_conflict(self, flow: Flow[T]) -> Flow[T]:
        """Run a flow of the workspace."""
        try:
            return (yield from flow)
        except SerializationError as error:
            yield from self.abort(error)
            raise

    def schema_for(self, statement: Statement) -> Flow[Schema]:
        """Return `own_schema`, or an earlier one by which a write means the same.

        Migrations note their version after each step. To read a large schema each time would be slow.
        """
        earlier = self._earlier_schema
        if self.schema is None and earlier is not None and statement.kind is StatementKind.WRITE:
            write = WritePlan.of(statement, earlier)
            access = write.access.wide
            if access.has_known_tables and self._added_names.isdisjoint(
                write.used_names | access.tables
            ):
                return earlier
        return (yield from self.own_schema())

    def own_schema(self) -> Flow[Schema]:
        """Return the schema after the DDL of the transaction."""
        if self.schema is None:
            with suppress(NeedsServer):
                workspace = self.workspace(self.history.schemas.latest)
                self.schema = yield from self.abort_on_conflict(workspace.own_schema())
        if self.schema is None:
            self.schema = yield from schema_after(
                self._session, self.history.dry_run_items, has_keys_off=self.history.has_keys_off
            )
        return self.schema
