"""The log of a transaction: its steps in order, and the read set and write set that follow from them.

rqlite keeps no transaction open between requests. So the client records each statement as a `Step`, and sends the
writes at the commit. The transaction is serializable if its steps, run in order at that moment, give the results
that the program has observed.

Who owns what: the `Transaction` owns one `Log`, and replaces it only to restart its first statement. The log owns
the steps, the writes, the savepoints and the write set; only its own methods assign its fields. Its parts
(`read_set`, `schema`, `keys`, `row_cache`, `deferred`) are updated directly by the code that runs and validates
statements. The workspace's sandbox is derived from the log, and can be rebuilt at any time. The log sends nothing.

rule                                                      without it

At SERIALIZABLE, each result that shows data is a step;   The program could act on a value, or on a missing row,
so is a statement's error.                                that the commit never checks.

Once there is a workspace, `steps` only grows. ROLLBACK   The workspace, which remembers its position as an index,
TO marks steps, and appends itself.                       would skip or repeat statements.

`writes` holds exactly the successful writes that were    The commit would apply a write that has failed or was
not undone, in order.                                     rolled back.

The write set includes every region that `writes` may     A later query would go to a node and miss the
change.                                                   transaction's own write. Other clients would miss the
                                                          conflict.

At SERIALIZABLE, ROLLBACK TO shrinks the write set, but   What the program has learned inside the savepoint, such as
never the read set.                                       that a key was free, would go unchecked.

A result from a dry run also depends on what the earlier  After `UPDATE t SET n = (SELECT ...)`, a query of `t`
writes have read.                                         could show a value whose source has changed.

Steps are merged into their regions only while there has  Dry runs and the sandbox would lack steps. With no merging
been no write and no workspace.                           at all, a reader that never commits would grow without
                                                          bound.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from typing import NamedTuple, Protocol

from pyrqlite._database.state.session import CallOptions, Outcome, Replica, Session
from pyrqlite._database.state.transaction_mode import Isolation
from pyrqlite._plan.binding.used_tables import is_catalog
from pyrqlite._plan.conflicts.predicate import Row
from pyrqlite._plan.conflicts.read_write_sets import EMPTY_RW_SETS, ONLY_SCHEMA, ReadWriteSets
from pyrqlite._plan.conflicts.regions import ANYTHING, EVERYTHING, SCHEMA, Region
from pyrqlite._plan.keys.key_injection import SEQUENCES
from pyrqlite._plan.keys.max_key_changes import NO_CHANGES
from pyrqlite._plan.packing.packed_query import SpooledRows
from pyrqlite._plan.plan import Plan, ReadPlan
from pyrqlite._plan.provisional_values import ColumnName, provisional_columns
from pyrqlite._plan.sandboxing.sandbox_plan import CachedRead
from pyrqlite._protocol.endpoints import NO_PRAGMAS
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.statement import Query
from pyrqlite._transaction.log.deferred_copies import DeferredCopies
from pyrqlite._transaction.log.known_keys import GivenKeys, OwnKeys
from pyrqlite._transaction.log.read_set import ASSUMED, SHOWN, ReadSet
from pyrqlite._transaction.log.row_cache import RowCache
from pyrqlite._transaction.log.schema_snapshot import UsedSchema
from pyrqlite._transaction.log.steps import NODE_ERRORS, SavepointStep, Step, Write
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, InvalidStatementError, ProgrammingError

# A connection that only reads may never commit. After so many statements only their regions are kept.
_MOST_READ_ONLY_STEPS = 20_000
# A larger result is replaced by its digest at once, unless it is still packed.
_MOST_KEPT_ROWS, _MOST_KEPT_BYTES = 20_000, 4 << 20
# A packed result up to this size is kept in preference to smaller results that follow it.
_MAX_PACKED_BYTES = 64 << 20
_SMALL_ROW = 256  # bytes
_NO_REGIONS = frozenset[Region]()
_SERIALIZABLE = Isolation.SERIALIZABLE


class _Savepoint(NamedTuple):
    """A savepoint, with the state that ROLLBACK TO restores. The integers are lengths of the log's collections."""

    name: str  # folded
    steps: int
    writes: int
    write_set: int
    written_tables: frozenset[str]
    last_ddl: Write | None
    keys: GivenKeys
    provisional: frozenset[ColumnName]


class ReplicaReads(Protocol):
    """The reads of one transaction from a local replica. A method that returns None leaves the read to a node."""

    def read(
        self,
        session: Session,
        log: Log,
        plan: ReadPlan,
        query: Query,
        rw_sets: ReadWriteSets,
        options: CallOptions,
        *,
        needs_one_time: bool,
        keeps_snapshot: bool,
    ) -> Flow[Outcome | None]:
        """Answer a query from the replica, and add it to the log.

        With `keeps_snapshot`, later queries see the same state of the replica, until `end_snapshot`.
        """

    def release_snapshot(self) -> None:
        """Give up the snapshot. A later read may keep another one."""

    def end_snapshot(self) -> None:
        """Let all further reads see the latest state of the replica."""

    def fetch(
        self, session: Session, log: Log, fetches: Sequence[Item], options: CallOptions
    ) -> Flow[tuple[int, list[Result]] | None]:
        """Run queries for the rows that the sandbox needs. Return the replica's time, and their results."""

    def flush(self, session: Session, log: Log) -> None:
        """Add the reads to the log that the replica's fast path has answered and not logged yet."""

    def find_one_time(self, session: Session, log: Log) -> None:
        """Try to show, without the leader, that all reads of a read-only transaction hold in one snapshot."""

    def stop_revalidating(self) -> None:
        """Leave validation to the leader from now on, since a node has answered one of the reads."""


class TransactionReplica(Replica, Protocol):
    """A replica that also answers the reads of transactions. Each replica is one."""

    def begin(self) -> ReplicaReads:
        """Return the object that reads for one new transaction, and remembers what it has read."""


class Log:
    """The steps of one transaction, and summaries that let the commit validate them without running them again."""

    def __init__(self, isolation: Isolation, replica_reads: ReplicaReads | None = None) -> None:
        self.is_serializable = isolation is _SERIALIZABLE
        # There is something to apply or to validate.
        self.has_used_data = False
        # The statements of the program, also those that failed or were undone. At READ COMMITTED, plain reads
        # promise nothing, and are left out.
        self.steps: list[Step | SavepointStep] = []
        # What the commit applies: the writes among the steps that were not undone.
        self.writes: list[Write] = []
        self.read_set = ReadSet()
        self.schema = UsedSchema()
        # The savepoints that are set, the innermost last.
        self.savepoints: list[_Savepoint] = []
        # The last of `writes` that is DDL, and whether there is one.
        self.last_ddl: Write | None = None
        self.changes_schema = False
        # Every step so far had a complete read set, void ones included. If so, `needs_replay` need not scan them.
        self.has_complete_read_set = True
        # A follower or a replica, which may lag behind the leader, has answered a read.
        self.has_read_follower = False
        self.replica_reads = replica_reads
        # One of `writes` is neither DDL nor a write of rows.
        self.has_pragma = False
        # The PRAGMAs apply to all writes. `checks_keys` makes the commit run a foreign key check, for a transaction
        # that has turned enforcement off.
        self.pragmas, self.checks_keys = NO_PRAGMAS, False
        self.row_cache = RowCache()
        self.deferred = DeferredCopies()
        self.keys = OwnKeys()
        # The columns into which triggers have stored values that the commit replaces.
        self.provisional: frozenset[ColumnName] = frozenset()
        # The placeholder for the reads that were merged into their regions. It cannot run again.
        self.compacted: Step | None = None
        # What `writes` change. The regions keep their order, so that a savepoint is a length.
        self._write_set: dict[Region, None] = {}
        self._written_tables: frozenset[str] = frozenset()
        self._undone_set: set[Region] = set()  # what undone writes have changed
        # The tables that writes use, also undone ones.
        self._tables_of_writes: set[str] = set()
        # The tables into which each run of the writes may store other values.
        self._volatile_tables: set[str] = set()
        # The length of the prefix of `writes` that has been part of a dry run.
        self._followed_writes = 0
        # The one result of more than one small row that is kept. The others have been replaced by their digests.
        self._unsealed: Step | None = None
        self._has_results = self._keeps_all = False

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to apply, to validate or to roll back to."""
        return not (self.has_used_data or self.savepoints)

    @property
    def has_only_reads(self) -> bool:
        """Whether the transaction has never had a write or a workspace, and has no savepoint."""
        return not (self.writes or self._tables_of_writes or self._keeps_all or self.savepoints)

    def without_statements(self, replica_reads: ReplicaReads | None) -> Log:
        """Return a log with only the savepoints and settings of this one."""
        isolation = _SERIALIZABLE if self.is_serializable else Isolation.READ_COMMITTED
        log = Log(isolation, replica_reads)
        if self.checks_keys:
            log.check_keys_at_commit()
        for savepoint in self.savepoints:
            log.savepoint(savepoint.name)
        return log

    def add_pragma(self, pragma: str) -> None:
        """Let all writes run with this PRAGMA, also the earlier ones."""
        self.pragmas |= {pragma}

    def check_keys_at_commit(self) -> None:
        """Let the commit fail if any row violates a foreign key."""
        self.checks_keys = True

    def mark_follower_read(self) -> None:
        """Record that another node than the leader may have answered a read."""
        self.has_read_follower = True

    def keep_all(self) -> None:
        """Stop merging steps: from now on a workspace holds an index into them."""
        self._keeps_all = True

    # Steps

    def add_read(self, step: Step, keys: Sequence[Row] = (), *, is_partial: bool = False) -> None:
        """Append a read that the server has answered. `add_result` describes the arguments."""
        if self.changes_schema or not step.has_complete_read_set:
            step.has_complete_read_set, self.has_complete_read_set = False, False
        self.steps.append(step)
        self.add_result(step, keys, is_wide=step.is_error, is_partial=is_partial)
        if len(self.steps) > _MOST_READ_ONLY_STEPS:
            self._compact()

    def mark_deferred_read(self) -> None:
        """Record that a replica has answered a query whose step `ReplicaReads.flush` will add later."""
        self._has_results = self.has_used_data = self.has_read_follower = True

    def merge_reads(self, regions: frozenset[Region], times: Iterable[int]) -> None:
        """Add reads of these regions at these times, and replace all steps by their regions."""
        for time in times:
            self.read_set.add(Step("", EMPTY_RW_SETS, time=time), regions, SHOWN)
        self._merge()

    def label_steps(self, start: int, sql: str) -> None:
        """Set the SQL that error messages show for the steps from index `start` on."""
        for step in self.steps[start:]:
            if isinstance(step, Step):
                step.statement = sql

    def add_error(self, step: Step, error: DatabaseError) -> None:
        """Append a statement that has failed on the server, unless the error is the node's own.

        An error does not say which row has caused it, so the step depends on its whole tables.
        """
        if error.sqlite_errorname in NODE_ERRORS:
            return
        step.is_error = True
        # If the local SQLite understands the statement, a trigger may have raised an error of this class.
        if isinstance(error, ProgrammingError) and EVERYTHING in step.rw_sets.tables:
            step.rw_sets = ONLY_SCHEMA
        self.add_read(step)

    def add_step(self, step: Step) -> None:
        """Append a step whose regions the caller adds, such as a read or an error of the sandbox."""
        self.steps.append(step)
        self._has_results = self.has_used_data = True

    def add_write(self, write: Write) -> None:
        """Append a successful write."""
        rw_sets = write.rw_sets
        self.steps.append(write)
        self._tables_of_writes |= rw_sets.tables
        if write.read is not None:
            self._followed_writes = len(self.writes)
        if write.is_volatile or (
            self._volatile_tables and write.is_dml and self.shows_volatile(rw_sets)
        ):
            self._volatile_tables |= rw_sets.written - {write.steady_table}
        self.writes.append(write)
        self.has_used_data = True
        self.has_complete_read_set &= write.has_complete_read_set
        if write.definition is not None:
            self.last_ddl, self.changes_schema = write, True
        elif not write.is_dml:
            self.has_pragma = True
        self._written_tables |= rw_sets.written
        if write.key_changes is not NO_CHANGES:
            self.keys.add(write.key_changes, rw_sets.write_set)
        for region in rw_sets.write_set:
            self._write_set[region] = None
        if rw_sets.inserted is not None:
            self._write_set[Region.unspecified_rows(rw_sets.inserted)] = None

    def forget_reads(self, start: int) -> None:
        """Make the reads from index `start` on void. The program must not have seen their results."""
        for step in self.steps[start:]:
            assert type(step) is Step
            step.is_void = True

    def assume(self, step: Step, regions: Collection[Region]) -> None:
        """Record that a write succeeds at `step.time`, and for as long as these regions do not change."""
        self.read_set.add(step, regions, ASSUMED)

    def cache_read(
        self, cached_read: CachedRead, values: Row, rows: Sequence[Row], read: Step, size: int
    ) -> None:
        """Keep the rows of a query for the workspace. `size` is their approximate size in bytes."""
        self.row_cache.add(cached_read, values, rows, read, size)

    def clear_row_cache(self) -> None:
        """Drop the rows that were kept for the workspace."""
        self.row_cache = RowCache()

    def defer(self, write: Write) -> None:
        """Leave a write out of dry runs. Call this before `add_write`."""
        self.deferred.add(write)

    def add_provisional(self, plan: Plan) -> None:
        """Record where the last write, which had this plan, has stored provisional values."""
        write = self.writes[-1]
        has_read_no_clock = write.is_local and write.binding and not write.binding.readings
        if self.provisional or (write.is_volatile and not has_read_no_clock):
            self.provisional = provisional_columns(plan, self.provisional)

    def shows_volatile(self, rw_sets: ReadWriteSets) -> bool:
        """Return whether a statement after the writes may see values that differ in each run."""
        if EVERYTHING in self._volatile_tables or not rw_sets.has_known_tables:
            return bool(self._volatile_tables)
        return not self._volatile_tables.isdisjoint(rw_sets.tables)

    def returns_volatile(self, write: Write) -> bool:
        """Return whether the RETURNING of the next write may differ in each run."""
        if write.steady_table is not None:
            return not self._volatile_tables.isdisjoint((EVERYTHING, write.steady_table))
        return write.is_volatile or self.shows_volatile(write.rw_sets)

    @property
    def statements(self) -> list[Step]:
        """The steps that have used data so far: all but savepoints, void steps and deferred copies."""
        steps = (step for step in self.steps if isinstance(step, Step) and not step.is_void)
        return [step for step in steps if not (isinstance(step, Write) and step.is_deferred)]

    def in_order(self, wanted: Container[Step]) -> Iterator[Step | SavepointStep]:
        """Yield the `wanted` steps, all writes and the savepoints, in order, for a dry run."""
        for step in self.steps:
            if isinstance(step, SavepointStep):
                yield step
            elif isinstance(step, Write) and not step.is_void:
                if step.rowid_step is not None and step.rowid_step in wanted:
                    yield step.rowid_step
                yield step
            elif step in wanted:
                yield step

    def _compact(self) -> None:
        """Replace very many reads by their regions. A change in those is then a conflict, without a comparison."""
        if len(self.steps) <= _MOST_READ_ONLY_STEPS or self._tables_of_writes or self._keeps_all:
            return
        self._merge()

    def _merge(self) -> None:
        self.compacted = Step("", EMPTY_RW_SETS, is_repeatable=False)
        self.read_set.merge(self.compacted)
        names = [savepoint.name for savepoint in self.savepoints]
        self.steps, self.savepoints, self.row_cache = [], [], RowCache()
        for name in names:
            self.savepoint(name)

    # The write set

    @property
    def dry_run_items(self) -> list[Item]:
        """The statements of all writes, for a dry run."""
        return [item for write in self.writes for item in write.dry_run_items]

    @property
    def write_set(self) -> frozenset[Region]:
        """The regions that the writes change."""
        return frozenset(self._write_set)

    def has_changed(self, regions: frozenset[Region]) -> bool:
        """Return whether the writes may change anything in these regions."""
        if ANYTHING in regions or EVERYTHING in self._write_set:
            return bool(self.writes)
        return not self._write_set.keys().isdisjoint(regions)

    # The read set

    def add_result(
        self,
        step: Step,
        keys: Sequence[Row] = (),
        *,
        is_wide: bool = False,
        is_partial: bool = False,
    ) -> None:
        """Add the regions of a result from the server to the read set, so that the commit validates it.

        `keys` are the rows of the query `step.rw_sets.keys`, which finds the keys that the statement has met. With
        `is_wide`, the result may depend on any row of its tables, as an error does. With `is_partial` (READ
        COMMITTED), only what the transaction's earlier writes have read must stay unchanged.
        """
        self._keep_rows(step)
        rw_sets, before = step.rw_sets, _NO_REGIONS
        if step.follows_writes:
            self._followed_writes = len(self.writes)
            if not all(map(is_catalog, rw_sets.tables)):
                # It may show what the writes have read, in what they have written.
                before = before.union(
                    *(each.rw_sets.read_set for each in self.writes if not each.is_deferred)
                )
            is_partial &= not rw_sets.wide <= before
            is_wide |= self.changes_schema  # other writers know no new index or column
        step.skips_writes = bool(self.writes) and not step.follows_writes
        if is_partial:
            regions, step.is_repeatable = before, False
        elif is_wide:
            regions = before | rw_sets.wide
        else:
            regions = rw_sets.with_keys(keys) if keys else rw_sets.read_set
            regions = regions | before if before else regions
        if rw_sets.keys is not None and (is_partial or is_wide):
            step.rw_sets = rw_sets._replace(keys=None)
        if step.follows_writes:
            regions = regions.union(self._sequences_in(regions, rw_sets))
        self._has_results = self.has_used_data = True
        self.keys.has_read_sequences |= SEQUENCES in rw_sets.tables
        self.read_set.add(step, regions, SHOWN)

    def _keep_rows(self, step: Step) -> None:
        """Bound the memory of results: keep single small rows and one other result, and digest the rest.

        A digest takes as long as the read and is seldom compared, so it is computed as late as possible.
        """
        if type(step.observed) is list and len(step.observed) <= 1 and 0 < step.size <= _SMALL_ROW:
            return
        if (kept := self._unsealed) is not None:
            if type(kept.observed) is SpooledRows and step.size < kept.size <= _MAX_PACKED_BYTES:
                step.seal()
                return
            kept.seal()
        self._unsealed = step
        if type(step.observed) is list and (
            len(step.observed) > _MOST_KEPT_ROWS or step.size > _MOST_KEPT_BYTES
        ):
            step.seal()

    def _sequences_in(self, regions: frozenset[Region], rw_sets: ReadWriteSets) -> Iterator[Region]:
        """Yield the key sequences that a result from a dry run depends on.

        If it reads a whole table that the transaction writes, it may show keys that SQLite has generated.
        """
        if (schema := self.schema.base) is None:
            return
        for name in self._tables_of_writes | rw_sets.written:
            table = schema.tables.get(name)
            follows = name in self.keys.after_reserved or (table and table.autoincrement)
            if follows and Region.whole_table(name) in regions:
                yield Region.sequence(name)

    def add_keys(self, step: Step, keys: Sequence[Row]) -> None:
        """Add to the read set the keys that a read has met when it ran again.

        Raise SerializationError if the read ran without the transaction's writes, and now meets rows that they
        change.
        """
        new = self.read_set.lacking(step, step.rw_sets.with_keys(keys))
        if step.skips_writes and not (
            self._write_set.keys().isdisjoint(new) and self._undone_set.isdisjoint(new)
        ):
            raise step.conflict()
        if new:
            self.read_set.add(step, new, SHOWN)

    def asserted(self) -> dict[Region, int]:
        """Return the regions that the commit asserts, the schema included, each with the latest version allowed."""
        # Reads that are not kept could not be compared after a needless refusal.
        regions = self.read_set.asserted(is_exact=self.compacted is not None)
        if self.schema.latest is None:
            return regions
        return {SCHEMA: min(self.schema.time, regions.pop(SCHEMA, self.schema.time)), **regions}

    # Savepoints

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        self.steps.append(SavepointStep("SAVEPOINT", name, len(self.savepoints)))
        self.savepoints.append(
            _Savepoint(
                fold(name),
                len(self.steps),
                len(self.writes),
                len(self._write_set),
                self._written_tables,
                self.last_ddl,
                self.keys.given(),
                self.provisional,
            )
        )

    def has_savepoint(self, name: str) -> bool:
        """Return whether there is a savepoint of this name."""
        return any(savepoint.name == fold(name) for savepoint in self.savepoints)

    def release(self, name: str) -> None:
        """Remove a savepoint and those after it."""
        depth = self._depth_of(name)
        del self.savepoints[depth:]
        self.steps.append(SavepointStep("RELEASE", name, depth))
        self._compact()

    def rollback_to(self, name: str) -> list[Step]:
        """Undo the steps after a savepoint, which stays, and return them. The cost depends only on their number."""
        depth = self._depth_of(name)
        del self.savepoints[depth + 1 :]
        savepoint = self.savepoints[depth]
        undone = [step for step in self.steps[savepoint.steps :] if isinstance(step, Step)]
        self._undo(undone, savepoint)
        self.steps.append(SavepointStep("ROLLBACK TO", name, depth))
        # The next ROLLBACK TO need not look at these steps again.
        self.savepoints[depth] = savepoint._replace(steps=len(self.steps))
        self._followed_writes = min(self._followed_writes, savepoint.writes)
        if len(self.writes) > savepoint.writes:
            del self.writes[savepoint.writes :]
            while len(self._write_set) > savepoint.write_set:
                self._undone_set.add(self._write_set.popitem()[0])
            self._written_tables, self.last_ddl = savepoint.written_tables, savepoint.last_ddl
            self.changes_schema = self.last_ddl is not None
            self.has_used_data = self._has_results or bool(self.writes)
            self.provisional = savepoint.provisional
            self.keys.rollback_to(savepoint.keys)
        return undone

    def _undo(self, steps: Sequence[Step], savepoint: _Savepoint) -> None:
        """Mark steps as undone. What the program has learned from them is still validated."""
        kept = savepoint.written_tables
        # At READ COMMITTED that holds only if a query may have shown rows that were written before the savepoint.
        are_validated = self.is_serializable or any(
            step.follows_writes and not step.rw_sets.write_set and kept & step.rw_sets.tables
            for step in steps
            if not step.is_void
        )
        # Nothing rests on these writes of a pipeline. They have never run, and might fail in a dry run.
        for write in self.writes[max(savepoint.writes, self._followed_writes) :]:
            write.is_void = not write.has_result
        for step in steps:
            if not are_validated:
                step.is_void = True
                if isinstance(step, Write) and step.rowid_step is not None:
                    step.rowid_step.is_void = True
            elif isinstance(step, Write) and step.read is not None and not step.is_undone:
                # The program has learned, say, that a key was free. The commit does not run this write, and so
                # would not fail if any row of its tables is now in the way.
                self.add_result(step, is_wide=True)
            step.is_undone = True

    def _depth_of(self, name: str) -> int:
        for depth in reversed(range(len(self.savepoints))):
            if self.savepoints[depth].name == fold(name):
                return depth
        raise InvalidStatementError(f"no such savepoint: {name}")
