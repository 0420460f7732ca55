"""The history of a transaction: its steps in order, and the read set and write set that follow from them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import TYPE_CHECKING, NamedTuple

from pyrqlite import _clock
from pyrqlite._engine.outcome import PendingRowid
from pyrqlite._engine.transaction.deferred_copies import DeferredCopies
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.own_keys import GivenKeys, OwnKeys
from pyrqlite._engine.transaction.premises import Premise, Premises
from pyrqlite._engine.transaction.provisional import ProvisionalValues
from pyrqlite._engine.transaction.read_set import ReadSet
from pyrqlite._engine.transaction.steps import (
    NODE_ERRORS,
    Observation,
    SavepointStep,
    Step,
    Write,
    conflict,
)
from pyrqlite._engine.transaction.used_schemas import UsedSchemas
from pyrqlite._engine.transaction.workspace.seeds import Seeds
from pyrqlite._plan.access import ONLY_SCHEMA, Access
from pyrqlite._plan.footprint import is_catalog
from pyrqlite._plan.plan import Plan
from pyrqlite._plan.regions import ANYTHING, EVERYTHING, SCHEMA, Region
from pyrqlite._plan.row_keys import SEQUENCES
from pyrqlite._plan.workspace.covers import Row
from pyrqlite._plan.workspace.plan import Seed
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema
from pyrqlite.errors import (
    DatabaseError,
    InvalidStatementError,
    ProgrammingError,
    SerializationError,
)

if TYPE_CHECKING:
    from pyrqlite._engine.transaction.workspace.workspace import Workspace

# A connection that only reads may never commit. After so many statements only their read set is kept.
_MOST_READ_ONLY_STEPS = 20_000
# With more regions a commit would take longer than an occasional false conflict.
_MOST_REGIONS = 5_000
# A larger result is replaced by its digest at once, unless it is in a file.
_MOST_KEPT_ROWS = 20_000


class Savepoint(NamedTuple):
    """A savepoint, with what ROLLBACK TO returns to. The numbers are lengths."""

    name: str  # folded
    steps: int
    writes: int
    observations: int
    write_set: int
    written_tables: frozenset[str]
    last_ddl: Write | None
    keys: GivenKeys


class History:
    """What a transaction has done. It sends nothing, and only its own methods change it.

    The transaction is serializable if its `steps`, run in order at the moment of the commit, give what the program
    was told. The other fields let the commit show that without running them.
    """

    def __init__(self, isolation: Isolation) -> None:
        self.isolation = isolation
        # The statements of the program, also those that failed or were undone. At READ COMMITTED, plain reads and
        # undone statements promise nothing, and are left out.
        self.steps: list[Step] = []
        # What the commit applies: the writes among the steps that were not undone.
        self.writes: list[Write] = []
        # What the commit validates: reads, errors, and what the results of writes rest on.
        self.observations: list[Observation] = []
        # The regions that the observations depend on, and the observations of each region.
        self.read_set = ReadSet()
        self._readers: dict[Region, dict[Observation, None]] = {}
        self.premises = Premises(self.read_set)
        # The savepoints that are set, the innermost last.
        self.savepoints: list[Savepoint] = []
        # The last of `writes` that is DDL.
        self.last_ddl: Write | None = None
        # A node that may lack a write has answered a read.
        self.has_read_follower = False
        # One of `writes` is neither that nor a write of rows.
        self.has_pragma = False
        # What gives results without the server, from the first write on, and the rows of plain reads for it.
        self.workspace: Workspace | None = None
        self.seeds = Seeds()
        self._local: dict[Observation, None] = {}  # the observations that it has made
        self.deferred = DeferredCopies()
        # Whether all writes run with foreign keys off, and whether the commit then checks all of those.
        self.has_keys_off = self.checks_keys = False
        self.keys = OwnKeys()
        self.provisional = ProvisionalValues()
        # What `writes` change. The regions keep their order, so that a savepoint is a length.
        self._write_set: dict[Region, None] = {}
        self._written_tables: frozenset[str] = frozenset()
        self._ever_written: set[Region] = set()  # also by undone writes
        # The tables into which each run of the writes may store other values.
        self._volatile_tables: set[str] = set()
        # So many of `writes` have been part of a dry run.
        self._followed_writes = 0
        # The tables that writes have used, also undone ones.
        self._tables_of_writes: set[str] = set()
        self.schemas = UsedSchemas()
        # The only observation that may still have its rows.
        self._latest: Observation | None = None
        # When the first observation was made, by `_clock.now`.
        self._began: float | None = None
        # The read set of the steps that are not kept any more, with the earliest time of each region.
        self._compacted: dict[Region, int] = {}

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to apply, to validate or to roll back to."""
        return not (self.has_used_data or self.savepoints)

    @property
    def has_used_data(self) -> bool:
        """Whether there is something to apply or to validate."""
        return bool(self.writes or self.observations or self._compacted)

    @property
    def changes_schema(self) -> bool:
        """Whether one of `writes` is DDL."""
        return self.last_ddl is not None

    def turn_keys_off(self) -> None:
        """Let all writes run with foreign keys off, also the earlier ones."""
        self.has_keys_off = True

    def check_keys_at_commit(self) -> None:
        """Let the commit fail if any row violates a foreign key."""
        self.checks_keys = True

    # Steps

    def add_read(self, observation: Observation) -> None:
        """Append a read."""
        observation.is_ordinary &= not self.changes_schema
        self.steps.append(observation)
        self.observe(observation)
        self._compact()

    def add_error(self, observation: Observation, error: DatabaseError) -> None:
        """Append a failed statement: the program may act on its error. The cause is the schema, or any row."""
        if error.sqlite_errorname in NODE_ERRORS:
            return
        observation.is_error = True
        # If the local SQLite understands the statement, a trigger may have raised an error of this class.
        if isinstance(error, ProgrammingError) and EVERYTHING in observation.access.tables:
            observation.find_access, observation.access = lambda _: ONLY_SCHEMA, ONLY_SCHEMA
        else:
            observation.is_wide = True
        self.add_read(observation)

    def add_write(self, write: Write) -> None:
        """Append a successful write."""
        self.steps.append(write)
        self._tables_of_writes |= write.access.tables
        if write.result is not None:
            self._followed_writes = len(self.writes)
        if write.is_volatile or (write.is_dml and self.shows_volatile(write.access)):
            self._volatile_tables |= write.access.written - {write.steady_table}
        self._index_write(write)
        if self.workspace is not None and not write.is_local:
            self.workspace.follow(write)

    def defer(self, write: Write) -> None:
        """Leave the next write out of dry runs."""
        self.deferred.add(write)

    def shows_volatile(self, access: Access) -> bool:
        """Return whether a statement after the writes may see values that differ in each run."""
        if EVERYTHING in self._volatile_tables or not access.has_known_tables:
            return bool(self._volatile_tables)
        return not self._volatile_tables.isdisjoint(access.tables)

    def returns_volatile(self, write: Write) -> bool:
        """Return whether the RETURNING of the next write may differ in each run."""
        if write.steady_table is not None:
            return not self._volatile_tables.isdisjoint((EVERYTHING, write.steady_table))
        return write.is_volatile or self.shows_volatile(write.access)

    def steps_with(self, observations: Iterable[Observation]) -> list[Step]:
        """Return the steps without other reads and errors than these."""
        wanted = set(observations)
        steps: list[Step] = []
        for step in self.steps:
            if isinstance(step, Write):
                steps += [trial for trial in step.trials if trial in wanted]
            if not isinstance(step, Observation) or step in wanted:
                steps.append(step)
        return steps

    def steps_until(self, observations: Iterable[Observation]) -> list[Step]:
        """Return the same, up to the last of these observations."""
        wanted = set(observations)
        steps = self.steps_with(wanted)
        while (steps[-1].result if isinstance(steps[-1], Write) else steps[-1]) not in wanted:
            steps.pop()
        return steps

    @property
    def statements(self) -> list[Observation | Write]:
        """The steps that use data before the commit."""
        steps = (step for step in self.steps if not isinstance(step, SavepointStep))
        return [step for step in steps if not (isinstance(step, Write) and step.is_deferred)]

    def note_told(self, rowcount: int) -> None:
        """Note the count that the program is told of the last write."""
        self.writes[-1].rowcount = rowcount

    def note_provisional(self, plan: Plan, rows: Sequence[Row]) -> None:
        """Note where the last write, which had this plan and these values, has stored provisional values."""
        write = self.writes[-1]
        reads_clock = write.is_volatile and write.may_read_clock
        cells = self.provisional.cells_of(plan, rows, reads_clock=reads_clock)
        write.provisional = self.provisional.add(cells)

    def note_rowid(self, rowid: PendingRowid | None) -> None:
        """Note the rowid of the last write, if it is not known yet."""
        self.writes[-1].rowid = rowid

    def _compact(self) -> None:
        """Replace very many reads by their read set. A change in that is then a conflict, without a comparison."""
        if (
            len(self.steps) <= _MOST_READ_ONLY_STEPS
            or self.writes
            or self._tables_of_writes
            or self.workspace
        ):
            return
        self._compacted, self._readers = {**self.read_set.times}, {}
        names = [savepoint.name for savepoint in self.savepoints]
        self.steps, self.observations, self.savepoints = [], [], []
        self.schemas.forget_writes()
        for name in names:
            self.savepoint(name)

    # The write set

    def _index_write(self, write: Write) -> None:
        access = write.access
        self.writes.append(write)
        if write.changes_schema:
            self.last_ddl = write
        self._written_tables |= access.written
        self.keys.add(write.key_changes, access.write_set)
        regions = dict.fromkeys(access.write_set)
        if access.inserted is not None:
            regions[Region.unspecified_rows(access.inserted)] = None
        self._write_set |= regions
        self._ever_written.update(regions)
        self.has_pragma |= not (write.is_dml or write.changes_schema)

    @property
    def items(self) -> list[Item]:
        """The statements of all writes."""
        return [item for write in self.writes for item in write.items]

    @property
    def dry_run_items(self) -> list[Item]:
        """The same for a dry run."""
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

    def failure_in(self, results: Sequence[Result]) -> Exception | None:
        """Return the error of the first write that has failed, by the results of `items`; None if none has."""
        writes = (write for write in self.writes for _ in write.items)
        for write, result in zip(writes, results, strict=False):
            if result.error is not None:
                return write.failure(result.error, self.schemas.of_writes)
        return None

    def change_in(self, results: Sequence[Result]) -> SerializationError | None:
        """Return the error for the first write with another result than in its dry run; None if there is none."""
        place = 0
        for write in self.writes:
            own = results[place : place + len(write.items)]
            place += len(write.items)
            if write.local_key is not None and own[-1].last_insert_id not in (
                None,
                write.local_key,
            ):
                return conflict(write.statement, write.access.read_set)
            if write.result is not None and write.result.is_repeatable:
                try:
                    write.result.check(own)
                except SerializationError as error:
                    return error
        return None

    # The read set

    def observe(self, observation: Observation) -> None:
        """Have the commit validate a result."""
        # A digest takes as long as the read, and is seldom compared. So the latest result waits for it.
        if self._latest is not None:
            self._latest.seal()
        self._latest = observation
        if len(observation.rows) > _MOST_KEPT_ROWS and isinstance(observation.rows, list):
            observation.seal()
        if observation.follows_writes:
            self._followed_writes = len(self.writes)
            read_sets = (each.access.read_set for each in self.writes if not each.is_deferred)
            if not all(map(is_catalog, observation.access.tables)):
                observation.read_before = frozenset[Region]().union(*read_sets)
            observation.is_partial &= not observation.access.wide <= observation.read_before
            observation.is_wide |= self.changes_schema  # others do not note new indexes or columns
        elif self.writes:
            observation.skipped = self._ever_written  # a copy for each read would take too long
        self._began = self._began or _clock.now()
        self.observations.append(observation)
        self.keys.has_read_sequences |= SEQUENCES in observation.access.tables
        self._index_reads(observation)

    def assume(self, premise: Premise, regions: Set[Region], time: int) -> None:
        """Note what the success of an INSERT rests on, as of this time."""
        self.premises.add(premise, regions, time)

    def attach(self, workspace: Workspace | None) -> None:
        """Let a workspace follow the savepoints and writes from now on; None closes it."""
        if self.workspace is not None:
            self.workspace.close()
        self.workspace = workspace

    def add_seed(self, seed: Seed, values: Row, rows: Sequence[Row], time: int) -> None:
        """Keep the result of a plain read for the workspace."""
        self.seeds.add(seed, values, rows, time)

    def observe_locally(self, observation: Observation, regions: Mapping[Region, int]) -> None:
        """Have the commit validate more regions for a result of the workspace."""
        if observation not in self._local:
            self._local[observation] = None
            self.observations.append(observation)
        if regions:
            self._began = self._began or _clock.now()
            earlier = [observation.time] if observation.indexed else []
            observation.time = min([*earlier, *regions.values()])
            self.read_set.rely_on(regions)
            self._index_readers(observation, regions)

    def forget_covers(self, time: int) -> None:
        """Note that the workspace has fetched all its rows again, at this time."""
        self.read_set.add({}, time)
        self.read_set.watched.clear()
        self.read_set.outdated.clear()
        self.seeds = Seeds()

    def renew_local_observations(self, time: int) -> None:
        """Note that the workspace gives the same results with the rows of this time."""
        now = _clock.now()
        for observation in self._local:
            observation.time, observation.seen_at = time, now
        for region in set[Region]().union(*(each.indexed for each in self._local)):
            self._renew(region)

    def _index_reads(self, observation: Observation) -> None:
        own, time = observation.times, observation.time
        regions = [*observation.indexed] if observation.is_local else self._regions_of(observation)
        self.read_set.add(
            {each: time if own is None else own.get(each, time) for each in regions}, time
        )
        self._index_readers(observation, regions)

    def _regions_of(self, observation: Observation) -> list[Region]:
        """A dry run that depends on a whole table of its writes may show the keys that SQLite has made for it."""
        reads, schema = observation.reads, self.schemas.latest
        regions = [EVERYTHING, *reads]
        if observation.follows_writes and schema is not None:
            for name in self._tables_of_writes | observation.access.written:
                table = schema.tables.get(name)
                follows = name in self.keys.after_reserved or (table and table.autoincrement)
                if follows and Region.whole_table(name) in reads:
                    regions.append(Region.sequence(name))
        return regions

    def _index_readers(self, observation: Observation, regions: Iterable[Region]) -> None:
        observation.indexed.update(regions)
        for region in regions:
            self._readers.setdefault(region, {})[observation] = None

    def note_repeated(self, observations: Sequence[Observation]) -> None:
        """Bring the read set up to date with observations that were validated."""
        self.seeds = Seeds()  # they may have more columns than were compared
        for observation in observations:
            self._index_reads(observation)  # it may have met other rows
        for region in set[Region]().union(*(each.indexed for each in observations)):
            self._renew(region)

    def _renew(self, region: Region) -> None:
        """Give a region the time of its oldest reader."""
        readers = self._readers.get(region)
        if readers and region not in self._compacted:
            old = self.read_set.times[region]
            if all(each.times is None and each.time > old for each in readers):
                self.read_set.renew(region, min(each.time for each in readers))

    def note_follower_read(self) -> None:
        """Note that another node than the leader may have answered a read."""
        self.has_read_follower = True

    @property
    def age(self) -> float:
        """The seconds since the first observation."""
        return 0.0 if self._began is None else _clock.now() - self._began

    @property
    def is_consistent(self) -> bool:
        """Whether all observations hold at one time, so that there is no read skew."""
        return self.read_set.is_consistent and not self.schemas.spans_versions

    def observed(self) -> dict[Region, int]:
        """Return the read set and the schema, each region with the earliest time at which it was read."""
        times = self._read_set()
        if self.schemas.time is not None:
            times[SCHEMA] = self.schemas.time
        return times

    def _read_set(self) -> dict[Region, int]:
        times = {**self.read_set.times}
        # Reads that are not kept could not be compared after a false conflict.
        if len(times) > _MOST_REGIONS and not self._compacted:
            return dict.fromkeys((ANYTHING, EVERYTHING), min(times.values()))
        return times

    def affected(self, newer: Iterable[str]) -> list[Observation]:
        """Return the observations that depend on these regions. Raises SerializationError if one was not kept."""
        regions = set(newer)
        depends_on_all = not regions.isdisjoint((EVERYTHING, ANYTHING))
        if self._compacted and (depends_on_all or not regions.isdisjoint(self._compacted)):
            raise SerializationError(
                "other clients have changed tables that this transaction has read, and it has read too much to "
                "compare: run the transaction again"
            )
        if depends_on_all:
            return self.observations
        return [
            *{
                each: None
                for name in sorted(regions)
                for each in self._readers.get(Region(name), ())
            }
        ]

    # The schema

    def note_schema(self, schema: Schema, time: int, plan: Plan) -> None:
        """Note that a statement was planned with this schema, which was loaded at this time."""
        is_new = schema is not self.schemas.latest
        self.schemas.note_schema(schema, time)
        if is_new and self.schemas.is_mixed:
            self._widen_reads(schema)
            self.seeds = Seeds()  # their values would go into other columns
        self.schemas.note_names(plan)

    def _widen_reads(self, schema: Schema) -> None:
        """Let reads depend on whole tables if others now note other regions than they were planned with."""
        for each in self.observations:
            if (access := each.find_access(schema)) != each.access:
                each.read_before |= access.wide
                self._index_reads(each)

    def means_same_in(self, schema: Schema, time: int) -> bool:
        """Return whether all statements mean the same by another schema, of this time.

        Reads are repeated, so they may use changed tables. Writes may not: what they return and the defaults that
        the driver has filled in are those of the old table.
        """
        self.schemas.move_to(schema, time)
        statements: Iterable[Observation | Write] = (*self.writes, *self.observations)
        return (
            not self._compacted
            and self.fits_workspace(schema)
            and all(each.find_access(schema) == each.access for each in statements)
            and self.schemas.writes_hold_for(schema)
        )

    def writes_mean_same_in(self, schema: Schema) -> bool:
        """Return whether the writes change the same regions by this schema. It compares them once for each."""
        if self.schemas.is_compared(schema):
            return True
        if any(each.find_access(schema) != each.access for each in self.writes):
            return False
        self.schemas.note_compared(schema)
        return True

    def fits_workspace(self, schema: Schema) -> bool:
        """Return whether the results of the workspace hold by another schema.

        It repeats its reads by its own schema, whose indexes also give the regions of covers.
        """
        if self.workspace is None or not self._local:
            return True
        old = self.workspace.schema
        names = self.schemas.names.intersection(old.views).union(
            *(each.access.tables for each in self._local)
        )
        if any(schema.texts_of(name) and not old.texts_of(name) for name in names):
            return False  # CREATE TABLE IF NOT EXISTS would now find a table, and its rows
        return all({*old.texts_of(name)} <= {*schema.texts_of(name)} for name in names)

    # Savepoints

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        self.steps.append(SavepointStep("SAVEPOINT", name))
        lengths = len(self.steps), len(self.writes), len(self.observations), len(self._write_set)
        state = self._written_tables, self.last_ddl, self.keys.given()
        self.savepoints.append(Savepoint(fold(name), *lengths, *state))
        if self.workspace is not None:
            self.workspace.savepoint()

    def has_savepoint(self, name: str) -> bool:
        """Return whether there is a savepoint of this name."""
        return any(savepoint.name == fold(name) for savepoint in self.savepoints)

    def release(self, name: str) -> None:
        """Remove a savepoint and those after it."""
        del self.savepoints[self._depth_of(name) :]
        if self.workspace is not None:
            self.workspace.release(len(self.savepoints))
        self.steps.append(SavepointStep("RELEASE", name))
        self._compact()

    def rollback_to(self, name: str) -> None:
        """Undo the writes after a savepoint, which stays. It looks at no earlier step: loops call it."""
        del self.savepoints[self._depth_of(name) + 1 :]
        savepoint = self.savepoints[-1]
        if self.isolation is Isolation.SERIALIZABLE or self._has_shown_kept_rows(savepoint):
            # Nothing rests on these writes of a pipeline. They have never run, and might fail in a replay.
            unseen = self.writes[max(savepoint.writes, self._followed_writes) :]
            unrun = {write for write in unseen if not write.is_observed}
            self.steps[savepoint.steps :] = [
                step for step in self.steps[savepoint.steps :] if step not in unrun
            ]
            self._observe_undone_writes(savepoint)
            self.steps.append(SavepointStep("ROLLBACK TO", name))
        else:
            self._forget_since(savepoint)
        # The next ROLLBACK TO need not look at these steps again.
        self.savepoints[-1] = savepoint._replace(
            steps=len(self.steps), observations=len(self.observations)
        )
        self._followed_writes = min(self._followed_writes, savepoint.writes)
        if len(self.writes) > savepoint.writes:
            for write in self.writes[savepoint.writes :]:
                self.provisional.remove(write.provisional)
            del self.writes[savepoint.writes :]
            while len(self._write_set) > savepoint.write_set:
                self._write_set.popitem()
            self._written_tables = savepoint.written_tables
            self.last_ddl = savepoint.last_ddl
            self.keys.rollback_to(savepoint.keys)
        if self.workspace is not None:
            self.workspace.rollback_to(len(self.savepoints) - 1)

    def _forget_since(self, savepoint: Savepoint) -> None:
        """Drop the steps after a savepoint, and the regions that only they depend on."""
        undone = self.observations[savepoint.observations :]
        del self.steps[savepoint.steps :], self.observations[savepoint.observations :]
        for observation in undone:
            if observation.is_local and observation.indexed:
                # The workspace reports a cover once, and later results rely on that. It does not compare this one.
                self.observations.append(observation)
                continue
            self._local.pop(observation, None)
            for region in observation.indexed:
                del self._readers[region][observation]
                if not self._readers[region] and region not in self._compacted:
                    del self.read_set.times[region]

    def _has_shown_kept_rows(self, savepoint: Savepoint) -> bool:
        """Return whether a query after a savepoint may have shown rows that were written before it."""
        kept = savepoint.written_tables
        return any(
            each.follows_writes and not each.access.write_set and kept & each.access.tables
            for each in self.observations[savepoint.observations :]
        )

    def _observe_undone_writes(self, savepoint: Savepoint) -> None:
        """Prevent write skew by way of an undone write: the program has learned, say, that a key was free.

        The commit does not run that write, and so would not fail if any row of its tables is now in the way.
        """
        for write in self.writes[savepoint.writes :]:
            if write.is_certain and write.result is not None:
                self.observe(write.result)
        for observation in self.observations[savepoint.observations :]:
            if observation.access.write_set and not (observation.is_wide or observation.is_local):
                observation.is_wide = True
                self._index_reads(observation)

    def _depth_of(self, name: str) -> int:
        for depth in reversed(range(len(self.savepoints))):
            if self.savepoints[depth].name == fold(name):
                return depth
        raise InvalidStatementError(f"no such savepoint: {name}")
