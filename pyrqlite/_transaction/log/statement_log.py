"""The log of a transaction: its steps in order, and the read set and write set that follow from them.

rqlite keeps no transaction open between requests. So the client records each statement as a `LoggedStatement`, and
sends the
writes at the commit. The transaction is serializable if its steps, run in order at that moment, give the results
that the program has observed.

Who owns what: the `Transaction` owns one `StatementLog`, and replaces it only to restart its first statement. The
log owns
the steps, the writes, the savepoints and the write set; only its own methods assign its fields. Its parts
(`read_set`, `schema`, `keys`, `row_cache`, `deferred`) are updated directly by the code that runs and validates
statements. The workspace's sandbox is derived from the log, and can be rebuilt at any time. The log sends nothing.

rule                                                      without it

At SERIALIZABLE, each result that shows data is a step;   The program could act on a value, or on a missing row,
so is a statement's error.                                that the commit never checks.

Once there is a workspace, `entries` only grows. ROLLBACK   The workspace, which remembers its position as an index,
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

from pyrqlite._database.state.session import CallOptions, CursorResult, Replica, Session
from pyrqlite._database.state.transaction_mode import Isolation
from pyrqlite._plan.binding.used_tables import is_catalog
from pyrqlite._plan.conflicts.conflict_ranges import READS_ALL, SCHEMA, WRITES_ALL, ConflictRange
from pyrqlite._plan.conflicts.predicate import Row
from pyrqlite._plan.conflicts.read_write_sets import EMPTY_RW_SETS, ONLY_SCHEMA, ReadWriteSets
from pyrqlite._plan.keys.key_injection import SEQUENCES
from pyrqlite._plan.keys.max_key_changes import NO_CHANGES
from pyrqlite._plan.packing.packed_query import SpooledRows
from pyrqlite._plan.plan import Plan, ReadPlan
from pyrqlite._plan.provisional_values import ColumnName, provisional_columns
from pyrqlite._plan.sandboxing.sandbox_plan import CachedRead
from pyrqlite._protocol.endpoints import NO_PRAGMAS
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.statement import ParameterizedStatement
from pyrqlite._transaction.log.deferred_copies import DeferredCopies
from pyrqlite._transaction.log.known_keys import GivenKeys, OwnKeys
from pyrqlite._transaction.log.log_entries import (
    NODE_ERRORS,
    LoggedSavepoint,
    LoggedStatement,
    Write,
)
from pyrqlite._transaction.log.read_set import CONSTRAINT, OBSERVED, ReadSet
from pyrqlite._transaction.log.row_cache import RowCache
from pyrqlite._transaction.log.schema_snapshot import UsedSchema
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, InvalidStatementError, ProgrammingError

# A connection that only reads may never commit. After so many statements only their regions are kept.
_MAX_READ_ONLY_ENTRIES = 20_000
# A larger result is replaced by its digest at once, unless it is still packed.
_MAX_KEPT_ROWS, _MAX_KEPT_BYTES = 20_000, 4 << 20
# A packed result up to this size is kept in preference to smaller results that follow it.
_MAX_PACKED_BYTES = 64 << 20
_SMALL_ROW = 256  # bytes
_NO_RANGES = frozenset[ConflictRange]()
_SERIALIZABLE = Isolation.SERIALIZABLE


class _SavepointState(NamedTuple):
    """A savepoint, with the state that ROLLBACK TO restores. The integers are lengths of the log's collections."""

    name: str  # folded
    entries: int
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
        log: StatementLog,
        plan: ReadPlan,
        query: ParameterizedStatement,
        rw_sets: ReadWriteSets,
        options: CallOptions,
        *,
        needs_consistent_snapshot: bool,
        keeps_snapshot: bool,
    ) -> Flow[CursorResult | None]:
        """Answer a query from the replica, and add it to the log.

        With `keeps_snapshot`, later queries see the same state of the replica, until `end_snapshot`.
        """

    def release_snapshot(self) -> None:
        """Give up the snapshot. A later read may keep another one."""

    def end_snapshot(self) -> None:
        """Let all further reads see the latest state of the replica."""

    def fetch(
        self,
        session: Session,
        log: StatementLog,
        fetches: Sequence[WireStatement],
        options: CallOptions,
    ) -> Flow[tuple[int, list[WireResult]] | None]:
        """Run queries for the rows that the sandbox needs. Return the replica's time, and their results."""

    def flush(self, session: Session, log: StatementLog) -> None:
        """Add the reads to the log that the replica's fast path has answered and not logged yet."""

    def find_consistent_snapshot(self, session: Session, log: StatementLog) -> None:
        """Try to show, without the leader, that all reads of a read-only transaction hold in one snapshot."""

    def stop_revalidating(self) -> None:
        """Leave validation to the leader from now on, since a node has answered one of the reads."""


class TransactionReplica(Replica, Protocol):
    """A replica that also answers the reads of transactions. Each replica is one."""

    def begin(self) -> ReplicaReads:
        """Return the object that reads for one new transaction, and remembers what it has read."""


class StatementLog:
    """The steps of one transaction, and summaries that let the commit validate them without running them again."""

    def __init__(self, isolation: Isolation, replica_reads: ReplicaReads | None = None) -> None:
        self.is_serializable = isolation is _SERIALIZABLE
        # There is something to apply or to validate.
        self.has_used_data = False
        # The statements of the program, also those that failed or were undone. At READ COMMITTED, plain reads
        # promise nothing, and are left out.
        self.entries: list[LoggedStatement | LoggedSavepoint] = []
        # What the commit applies: the writes among the steps that were not undone.
        self.writes: list[Write] = []
        self.read_set = ReadSet()
        self.schema = UsedSchema()
        # The savepoints that are set, the innermost last.
        self.savepoints: list[_SavepointState] = []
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
        self.compacted: LoggedStatement | None = None
        # What `writes` change. The regions keep their order, so that a savepoint is a length.
        self._write_set: dict[ConflictRange, None] = {}
        self._written_tables: frozenset[str] = frozenset()
        self._undone_set: set[ConflictRange] = set()  # what undone writes have changed
        # The tables that writes use, also undone ones.
        self._tables_of_writes: set[str] = set()
        # The tables into which each run of the writes may store other values.
        self._volatile_tables: set[str] = set()
        # The length of the prefix of `writes` that has been part of a dry run.
        self._followed_writes = 0
        # The one result of more than one small row that is kept. The others have been replaced by their digests.
        self._unsealed: LoggedStatement | None = None
        self._has_results = self._keeps_all = False

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to apply, to validate or to roll back to."""
        return not (self.has_used_data or self.savepoints)

    @property
    def has_only_reads(self) -> bool:
        """Whether the transaction has never had a write or a workspace, and has no savepoint."""
        return not (self.writes or self._tables_of_writes or self._keeps_all or self.savepoints)

    def without_statements(self, replica_reads: ReplicaReads | None) -> StatementLog:
        """Return a log with only the savepoints and settings of this one."""
        isolation = _SERIALIZABLE if self.is_serializable else Isolation.READ_COMMITTED
        log = StatementLog(isolation, replica_reads)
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

    def add_read(
        self, entry: LoggedStatement, keys: Sequence[Row] = (), *, is_partial: bool = False
    ) -> None:
        """Append a read that the server has answered. `add_result` describes the arguments."""
        if self.changes_schema or not entry.has_complete_read_set:
            entry.has_complete_read_set, self.has_complete_read_set = False, False
        self.entries.append(entry)
        self.add_result(entry, keys, is_wide=entry.is_error, is_partial=is_partial)
        if len(self.entries) > _MAX_READ_ONLY_ENTRIES:
            self._compact()

    def mark_deferred_read(self) -> None:
        """Record that a replica has answered a query whose step `ReplicaReads.flush` will add later."""
        self._has_results = self.has_used_data = self.has_read_follower = True

    def merge_reads(self, conflict_ranges: frozenset[ConflictRange], times: Iterable[int]) -> None:
        """Add reads of these regions at these times, and replace all steps by their regions."""
        for time in times:
            self.read_set.add(
                LoggedStatement("", EMPTY_RW_SETS, time=time), conflict_ranges, OBSERVED
            )
        self._merge()

    def label_entries(self, start: int, sql: str) -> None:
        """Set the SQL that error messages show for the steps from index `start` on."""
        for entry in self.entries[start:]:
            if isinstance(entry, LoggedStatement):
                entry.statement = sql

    def add_error(self, entry: LoggedStatement, error: DatabaseError) -> None:
        """Append a statement that has failed on the server, unless the error is the node's own.

        An error does not say which row has caused it, so the step depends on its whole tables.
        """
        if error.sqlite_errorname in NODE_ERRORS:
            return
        entry.is_error = True
        # If the local SQLite understands the statement, a trigger may have raised an error of this class.
        if isinstance(error, ProgrammingError) and WRITES_ALL in entry.rw_sets.tables:
            entry.rw_sets = ONLY_SCHEMA
        self.add_read(entry)

    def add_entry(self, entry: LoggedStatement) -> None:
        """Append a step whose regions the caller adds, such as a read or an error of the sandbox."""
        self.entries.append(entry)
        self._has_results = self.has_used_data = True

    def add_write(self, write: Write) -> None:
        """Append a successful write."""
        rw_sets = write.rw_sets
        self.entries.append(write)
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
        for conflict_range in rw_sets.write_set:
            self._write_set[conflict_range] = None
        if rw_sets.inserted is not None:
            self._write_set[ConflictRange.unspecified_rows(rw_sets.inserted)] = None

    def forget_reads(self, start: int) -> None:
        """Make the reads from index `start` on void. The program must not have seen their results."""
        for entry in self.entries[start:]:
            assert type(entry) is LoggedStatement
            entry.is_void = True

    def assume(self, entry: LoggedStatement, conflict_ranges: Collection[ConflictRange]) -> None:
        """Record that a write succeeds at `entry.time`, and for as long as these regions do not change."""
        self.read_set.add(entry, conflict_ranges, CONSTRAINT)

    def cache_read(
        self,
        cached_read: CachedRead,
        values: Row,
        rows: Sequence[Row],
        read: LoggedStatement,
        size: int,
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
        has_read_no_clock = write.is_local and write.bound_plan and not write.bound_plan.readings
        if self.provisional or (write.is_volatile and not has_read_no_clock):
            self.provisional = provisional_columns(plan, self.provisional)

    def shows_volatile(self, rw_sets: ReadWriteSets) -> bool:
        """Return whether a statement after the writes may see values that differ in each run."""
        if WRITES_ALL in self._volatile_tables or not rw_sets.has_known_tables:
            return bool(self._volatile_tables)
        return not self._volatile_tables.isdisjoint(rw_sets.tables)

    def returns_volatile(self, write: Write) -> bool:
        """Return whether the RETURNING of the next write may differ in each run."""
        if write.steady_table is not None:
            return not self._volatile_tables.isdisjoint((WRITES_ALL, write.steady_table))
        return write.is_volatile or self.shows_volatile(write.rw_sets)

    @property
    def statements(self) -> list[LoggedStatement]:
        """The steps that have used data so far: all but savepoints, void steps and deferred copies."""
        entries = (
            entry
            for entry in self.entries
            if isinstance(entry, LoggedStatement) and not entry.is_void
        )
        return [entry for entry in entries if not (isinstance(entry, Write) and entry.is_deferred)]

    def in_order(
        self, wanted: Container[LoggedStatement]
    ) -> Iterator[LoggedStatement | LoggedSavepoint]:
        """Yield the `wanted` steps, all writes and the savepoints, in order, for a dry run."""
        for entry in self.entries:
            if isinstance(entry, LoggedSavepoint):
                yield entry
            elif isinstance(entry, Write) and not entry.is_void:
                if entry.rowid_entry is not None and entry.rowid_entry in wanted:
                    yield entry.rowid_entry
                yield entry
            elif entry in wanted:
                yield entry

    def _compact(self) -> None:
        """Replace very many reads by their regions. A change in those is then a conflict, without a comparison."""
        if len(self.entries) <= _MAX_READ_ONLY_ENTRIES or self._tables_of_writes or self._keeps_all:
            return
        self._merge()

    def _merge(self) -> None:
        self.compacted = LoggedStatement("", EMPTY_RW_SETS, is_repeatable=False)
        self.read_set.merge(self.compacted)
        names = [savepoint.name for savepoint in self.savepoints]
        self.entries, self.savepoints, self.row_cache = [], [], RowCache()
        for name in names:
            self.savepoint(name)

    # The write set

    @property
    def dry_run_statements(self) -> list[WireStatement]:
        """The statements of all writes, for a dry run."""
        return [
            wire_statement for write in self.writes for wire_statement in write.dry_run_statements
        ]

    @property
    def write_set(self) -> frozenset[ConflictRange]:
        """The regions that the writes change."""
        return frozenset(self._write_set)

    def has_changed(self, conflict_ranges: frozenset[ConflictRange]) -> bool:
        """Return whether the writes may change anything in these regions."""
        if READS_ALL in conflict_ranges or WRITES_ALL in self._write_set:
            return bool(self.writes)
        return not self._write_set.keys().isdisjoint(conflict_ranges)

    # The read set

    def add_result(
        self,
        entry: LoggedStatement,
        keys: Sequence[Row] = (),
        *,
        is_wide: bool = False,
        is_partial: bool = False,
    ) -> None:
        """Add the regions of a result from the server to the read set, so that the commit validates it.

        `keys` are the rows of the query `entry.rw_sets.keys`, which finds the keys that the statement has met. With
        `is_wide`, the result may depend on any row of its tables, as an error does. With `is_partial` (READ
        COMMITTED), only what the transaction's earlier writes have read must stay unchanged.
        """
        self._keep_rows(entry)
        rw_sets, before = entry.rw_sets, _NO_RANGES
        if entry.follows_writes:
            self._followed_writes = len(self.writes)
            if not all(map(is_catalog, rw_sets.tables)):
                # It may show what the writes have read, in what they have written.
                before = before.union(
                    *(each.rw_sets.read_set for each in self.writes if not each.is_deferred)
                )
            is_partial &= not rw_sets.wide <= before
            is_wide |= self.changes_schema  # other writers know no new index or column
        entry.skips_writes = bool(self.writes) and not entry.follows_writes
        if is_partial:
            conflict_ranges, entry.is_repeatable = before, False
        elif is_wide:
            conflict_ranges = before | rw_sets.wide
        else:
            conflict_ranges = rw_sets.with_keys(keys) if keys else rw_sets.read_set
            conflict_ranges = conflict_ranges | before if before else conflict_ranges
        if rw_sets.keys is not None and (is_partial or is_wide):
            entry.rw_sets = rw_sets._replace(keys=None)
        if entry.follows_writes:
            conflict_ranges = conflict_ranges.union(self._sequences_in(conflict_ranges, rw_sets))
        self._has_results = self.has_used_data = True
        self.keys.has_read_sequences |= SEQUENCES in rw_sets.tables
        self.read_set.add(entry, conflict_ranges, OBSERVED)

    def _keep_rows(self, entry: LoggedStatement) -> None:
        """Bound the memory of results: keep single small rows and one other result, and digest the rest.

        A digest takes as long as the read and is seldom compared, so it is computed as late as possible.
        """
        if (
            type(entry.observed) is list
            and len(entry.observed) <= 1
            and 0 < entry.size <= _SMALL_ROW
        ):
            return
        if (kept := self._unsealed) is not None:
            if type(kept.observed) is SpooledRows and entry.size < kept.size <= _MAX_PACKED_BYTES:
                entry.seal()
                return
            kept.seal()
        self._unsealed = entry
        if type(entry.observed) is list and (
            len(entry.observed) > _MAX_KEPT_ROWS or entry.size > _MAX_KEPT_BYTES
        ):
            entry.seal()

    def _sequences_in(
        self, conflict_ranges: frozenset[ConflictRange], rw_sets: ReadWriteSets
    ) -> Iterator[ConflictRange]:
        """Yield the key sequences that a result from a dry run depends on.

        If it reads a whole table that the transaction writes, it may show keys that SQLite has generated.
        """
        if (schema := self.schema.base) is None:
            return
        for name in self._tables_of_writes | rw_sets.written:
            table = schema.tables.get(name)
            follows = name in self.keys.after_reserved or (table and table.autoincrement)
            if follows and ConflictRange.whole_table(name) in conflict_ranges:
                yield ConflictRange.sequence(name)

    def add_keys(self, entry: LoggedStatement, keys: Sequence[Row]) -> None:
        """Add to the read set the keys that a read has met when it ran again.

        Raise SerializationError if the read ran without the transaction's writes, and now meets rows that they
        change.
        """
        new = self.read_set.lacking(entry, entry.rw_sets.with_keys(keys))
        if entry.skips_writes and not (
            self._write_set.keys().isdisjoint(new) and self._undone_set.isdisjoint(new)
        ):
            raise entry.conflict()
        if new:
            self.read_set.add(entry, new, OBSERVED)

    def asserted(self) -> dict[ConflictRange, int]:
        """Return the regions that the commit asserts, the schema included, each with the latest version allowed."""
        # Reads that are not kept could not be compared after a needless refusal.
        conflict_ranges = self.read_set.asserted(is_exact=self.compacted is not None)
        if self.schema.latest is None:
            return conflict_ranges
        return {
            SCHEMA: min(self.schema.time, conflict_ranges.pop(SCHEMA, self.schema.time)),
            **conflict_ranges,
        }

    # Savepoints

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        self.entries.append(LoggedSavepoint("SAVEPOINT", name, len(self.savepoints)))
        self.savepoints.append(
            _SavepointState(
                fold(name),
                len(self.entries),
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
        self.entries.append(LoggedSavepoint("RELEASE", name, depth))
        self._compact()

    def rollback_to(self, name: str) -> list[LoggedStatement]:
        """Undo the steps after a savepoint, which stays, and return them. The cost depends only on their number."""
        depth = self._depth_of(name)
        del self.savepoints[depth + 1 :]
        savepoint = self.savepoints[depth]
        undone = [
            entry
            for entry in self.entries[savepoint.entries :]
            if isinstance(entry, LoggedStatement)
        ]
        self._undo(undone, savepoint)
        self.entries.append(LoggedSavepoint("ROLLBACK TO", name, depth))
        # The next ROLLBACK TO need not look at these steps again.
        self.savepoints[depth] = savepoint._replace(entries=len(self.entries))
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

    def _undo(self, entries: Sequence[LoggedStatement], savepoint: _SavepointState) -> None:
        """Mark steps as undone. What the program has learned from them is still validated."""
        kept = savepoint.written_tables
        # At READ COMMITTED that holds only if a query may have shown rows that were written before the savepoint.
        are_validated = self.is_serializable or any(
            entry.follows_writes and not entry.rw_sets.write_set and kept & entry.rw_sets.tables
            for entry in entries
            if not entry.is_void
        )
        # Nothing rests on these writes of a pipeline. They have never run, and might fail in a dry run.
        for write in self.writes[max(savepoint.writes, self._followed_writes) :]:
            write.is_void = not write.has_result
        for entry in entries:
            if not are_validated:
                entry.is_void = True
                if isinstance(entry, Write) and entry.rowid_entry is not None:
                    entry.rowid_entry.is_void = True
            elif isinstance(entry, Write) and entry.read is not None and not entry.is_undone:
                # The program has learned, say, that a key was free. The commit does not run this write, and so
                # would not fail if any row of its tables is now in the way.
                self.add_result(entry, is_wide=True)
            entry.is_undone = True

    def _depth_of(self, name: str) -> int:
        for depth in reversed(range(len(self.savepoints))):
            if self.savepoints[depth].name == fold(name):
                return depth
        raise InvalidStatementError(f"no such savepoint: {name}")
