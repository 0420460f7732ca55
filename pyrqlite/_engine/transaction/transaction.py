"""The log of a transaction: its writes, which the commit applies, and its reads, which the commit validates."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any, NamedTuple

from pyrqlite._engine.transaction.local_copy import LocalCopy
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.prediction import Effect, OwnRows
from pyrqlite._plan.access import ONLY_SCHEMA, Access, FindAccess
from pyrqlite._plan.regions import ANYTHING, EVERYTHING, SCHEMA, Region
from pyrqlite._protocol.errors import statement_error
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite.errors import (
    DatabaseError,
    InvalidStatementError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)

# The most rows that are kept for validation. A connection that only reads may never commit.
_MOST_ROWS = 20_000
# With more names a commit would take longer than an occasional false conflict.
_MOST_NAMES = 5_000


# These errors say that the node is in trouble, not that another client has changed something.
_NOT_OF_THE_DATA = (
    "SQLITE_FULL",
    "SQLITE_IOERR",
    "SQLITE_INTERRUPT",
    "SQLITE_BUSY",
    "SQLITE_CORRUPT",
)


ObservedRows = Sequence[tuple[Any, ...]]


@dataclass(slots=True)
class Observation:
    """The result of one statement: its `rows`, or counts or an error in the form of rows.

    It depends on `access` and the rows `keys` of their query, as they were at `time`, by the clock of the version
    table. If it `is_wide`, it may depend on any row of its tables, as errors do. If a local file was read, `times`
    has the time of each name in it. To repeat it, send `items` and `read` their results; after the writes of
    `after`, in a dry run. A query that `is_random` returns something else each time. `read_before` are the names of
    what the earlier writes have read: the statement may see it in what they have written. `skipped` are the names
    of the transaction's writes, if it ran without them.
    """

    statement: str
    find_access: FindAccess
    access: Access
    keys: Sequence[Any]
    time: int
    rows: ObservedRows
    items: Sequence[Item]
    read: Callable[[Sequence[Result]], ObservedRows]
    after: Sequence[Item] | None = None
    is_ordered: bool = False
    is_wide: bool = False
    is_random: bool = False
    read_before: frozenset[Region] = frozenset()
    times: Mapping[str, int] | None = None
    skipped: Set[Region] = frozenset()

    @property
    def reads(self) -> frozenset[Region]:
        """The names of everything that the result depends on."""
        if self.is_wide:
            return self.access.wide | self.read_before
        if self.access.keys is not None:
            return self.access.with_keys(self.keys) | self.read_before
        return self.access.read_set | self.read_before

    def revalidate(self, time: int, results: Sequence[Result]) -> None:
        """Accept the results of `items` at a later time. Raises SerializationError if they differ."""
        self.check(results)
        self.time, self.times = time, None
        if self.access.keys is not None and not self.is_wide:
            before, self.keys = self.reads, results[0].check().values
            if not self.skipped.isdisjoint(self.reads - before):
                raise self._conflict()  # now it meets a row that the transaction has changed

    def check(self, results: Sequence[Result]) -> None:
        """Raise SerializationError if the results of `items` differ."""
        if len(results) < len(self.items) or not self._is_same(results):
            raise self._conflict()

    def _conflict(self) -> SerializationError:
        return SerializationError(
            "another client has changed what this transaction has read: run the transaction again. "
            f"The statement: {self.statement}",
            self.statement,
            self.reads,
        )

    def _is_same(self, results: Sequence[Result]) -> bool:
        try:
            rows = self.read(results)
        except DatabaseError:
            return False
        now, then = [[*map(repr, each)] for each in (rows, self.rows)]  # 1 == 1.0 == True
        if "sqlite_master" in self.access.tables:  # the driver may have created its own tables
            now, then = [
                [row for row in each if INTERNAL_PREFIX not in row] for each in (now, then)
            ]
        return now == then or (not self.is_ordered and sorted(now) == sorted(then))


@dataclass(slots=True)
class Write:
    """A write, for one row or many: the statements to send, the names that they read and write, and their effect.

    `is_observed` says whether the application knows its result, as it does not in a pipeline. `result` is that of a
    dry run. If it `is_certain`, every successful run has this result. `own_key` is the column, as table.column,
    that the driver has given values to. `schema_after` is the schema after DDL, if it is known.
    """

    statement: str
    items: Sequence[Item]
    find_access: FindAccess
    access: Access
    is_observed: bool
    changes_schema: bool = False
    effect: Effect | None = None
    own_key: str = ""
    result: Observation | None = None
    is_certain: bool = False
    schema_after: Schema | None = None

    @property
    def has_known_tables(self) -> bool:
        """Whether the tables that it writes are known."""
        return EVERYTHING not in self.access.written

    def observation(
        self,
        time: int,
        items: Sequence[Item],
        read: Callable[[Sequence[Result]], ObservedRows],
        results: Sequence[Result],
        after: Sequence[Item] | None = None,
    ) -> Observation:
        """Return the result of the write, which `read` finds in the `results` of `items`, as an observation."""
        rows = read(results)
        return Observation(
            self.statement, self.find_access, self.access, (), time, rows, items, read, after
        )

    def failure(self, text: str) -> Exception:
        """Return the error to raise if the write fails with this text, after it has succeeded in a dry run."""
        error = statement_error(text)
        if error.sqlite_errorname in _NOT_OF_THE_DATA:
            return error
        if not self.is_observed:
            error.args = (f"{error} (in a pipeline: {self.statement})",)
            return error
        conflict = SerializationError(
            "another client has written something meanwhile that this write of the transaction conflicts with: "
            f"run the transaction again. The statement: {self.statement}",
            self.statement,
            self.access.write_set,
        )
        if not self.own_key or not text.endswith(f": {self.own_key}"):
            conflict.sqlite_errorname = error.sqlite_errorname
        return conflict


class Mark(NamedTuple):
    """A savepoint: how much the log held when it was set."""

    name: str
    writes: int
    observations: int


@dataclass
class Log:
    """An open transaction.

    It is `explicit` if BEGIN, or the savepoint `outermost`, has opened it. If it has `failed`, only a rollback can
    follow. It is `dropped` after a rollback, which a statement of another task may have to notice. `schema` is the
    one after the transaction's own DDL, and `copy` has the tables that it has created; `holder` is the name under
    which it has locks.
    `has_read_follower` says that another node than the leader has answered a read: it may lack a write.
    `conflicts` counts how often its commit met something newer.
    """

    isolation: Isolation
    explicit: bool = False
    outermost: str | None = None
    writes: list[Write] = field(default_factory=list)
    observations: list[Observation] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    failed: Exception | None = None
    dropped: bool = False
    schema: Schema | None = None
    changes_schema: bool = False
    copy: LocalCopy | None = None
    holder: str | None = None
    has_read_follower: bool = False
    conflicts: int = 0
    _schemas: set[Schema] = field(default_factory=set)
    _schema_time: int | None = None
    _began: float | None = None
    own: OwnRows = field(default_factory=OwnRows)
    _written: set[Region] = field(default_factory=set)
    _undone_tables: set[str] = field(default_factory=set)
    _rows: int = 0
    # The names of observations that are not kept any more, and when they were made.
    _forgotten: dict[Region, int] = field(default_factory=dict)

    @property
    def is_open(self) -> bool:
        """Whether the transaction has begun: by BEGIN, or by a statement."""
        return bool(self.explicit or self.writes or self.observations or self.marks)

    @property
    def items(self) -> list[Item]:
        """The statements of all writes."""
        return [item for write in self.writes for item in write.items]

    @property
    def written(self) -> frozenset[Region]:
        """The names of all that the writes change."""
        return frozenset(self._written)

    def failure_in(self, results: Sequence[Result]) -> Exception | None:
        """Return the error of the first write that has failed, by the results of `items`; None if none has."""
        writes = (write for write in self.writes for _ in write.items)
        for write, result in zip(writes, results, strict=False):
            if result.error is not None:
                return write.failure(result.error)
        return None

    def check_open(self) -> None:
        """Raise OperationalError if the transaction was rolled back while a statement of it ran."""
        if self.dropped:
            raise OperationalError(
                "the transaction was rolled back, by another task, while this statement ran: it has no effect. "
                "Open a connection for each task"
            )

    def change_in(self, results: Sequence[Result]) -> SerializationError | None:
        """Return the error for the first write with another result than in its dry run; None if there is none."""
        place = 0
        for write in self.writes:
            own = results[place : place + len(write.items)]
            place += len(write.items)
            if write.result is not None:
                try:
                    write.result.check(own)
                except SerializationError as error:
                    return error
        return None

    def add(self, write: Write, *, is_copied: bool = False) -> None:
        """Append a write. If it `is_copied`, the local copy has run it too."""
        self.check_open()
        if self.copy is not None and not is_copied:
            try:
                self.copy.follow(write.items if write.changes_schema else (), write.access.written)
            except sqlite3.Error:
                self.copy = None
        self.writes.append(write)
        self._written |= write.access.write_set
        if write.access.inserted is not None:
            self._written.add(Region.unspecified_rows(write.access.inserted))
        if (
            SCHEMA not in write.access.write_set
        ):  # a PRAGMA changes no rows, and DDL ends predictions
            self.own.add(write.access.written, write.effect)
        if write.changes_schema:
            self.changes_schema, self.schema = True, write.schema_after

    def has_changed(self, reads: frozenset[Region]) -> bool:
        """Return whether the transaction may have changed anything with these names."""
        if ANYTHING in reads or EVERYTHING in self._written:
            return bool(self.writes)
        return not reads.isdisjoint(self._written)

    @property
    def age(self) -> float:
        """The seconds since the first observation."""
        return 0.0 if self._began is None else monotonic() - self._began

    def note_schema(self, schema: Schema, time: int) -> None:
        """Note that a statement was analysed with this schema, which was loaded at this time."""
        self._schemas.add(schema)
        self._schema_time = time if self._schema_time is None else min(time, self._schema_time)

    def means_same_in(self, schema: Schema, time: int) -> bool:
        """Return whether all statements mean the same by another schema, of this time.

        Reads are repeated, so they may use changed tables. Writes may not: what they return and the defaults that
        the driver has filled in are those of the old table.
        """
        self._schema_time = time
        statements: Iterable[Observation | Write] = (*self.writes, *self.observations)
        written = self._undone_tables.union(*(write.access.tables for write in self.writes))
        return (
            not self._forgotten
            and all(each.find_access(schema) == each.access for each in statements)
            and all(schema.defines_as(old, written) for old in self._schemas)
        )

    def observe(self, observation: Observation) -> None:
        """Add an observation. If there are too many rows to repeat, only the names of all observations are kept."""
        if observation.after is not None:
            reads = (write.access.read_set for write in self.writes)
            observation.read_before = frozenset[Region]().union(*reads)
            observation.is_wide |= self.changes_schema  # others do not note new indexes or columns
        elif self.writes:
            observation.skipped = self._written  # a copy for each read would take too long
        self._began = self._began or monotonic()
        self.observations.append(observation)
        self._rows += 1 + len(observation.rows)
        if self._rows > _MOST_ROWS:
            if self.marks:
                self._widen_writes(self.marks[0])
            _add_times(self._forgotten, self.observations)
            self.observations, self._rows = [], 0
            self.marks = [mark._replace(observations=0) for mark in self.marks]

    def _widen_writes(self, mark: Mark) -> None:
        """Let the writes after a savepoint depend on their whole tables: any row may be in the way."""
        for observation in self.observations[mark.observations :]:
            observation.is_wide |= bool(observation.access.write_set)

    def observe_error(self, observation: Observation, error: DatabaseError) -> None:
        """Add the observation of a failed statement. The cause is the schema, or any row of its tables."""
        # If the local SQLite understands the statement, a trigger may have raised an error of this class.
        if isinstance(error, ProgrammingError) and EVERYTHING in observation.access.tables:
            self.observe(
                replace(observation, find_access=lambda _: ONLY_SCHEMA, access=ONLY_SCHEMA)
            )
        elif error.sqlite_errorname not in _NOT_OF_THE_DATA:
            self.observe(replace(observation, is_wide=True))

    @property
    def is_consistent(self) -> bool:
        """Whether all observations were made at one time."""
        times = {each.time for each in self.observations} | {*self._forgotten.values()}
        return len(times) <= 1

    def observed(self) -> dict[Region, int]:
        """Return the names of all observations, each with its earliest time."""
        times = {**self._forgotten}
        _add_times(times, self.observations)
        if len(times) > _MOST_NAMES:
            earliest = min(times.values())
            times = {ANYTHING: earliest, EVERYTHING: earliest}
        if self._schema_time is not None:
            times[SCHEMA] = self._schema_time
        return times

    def affected(self, newer: Iterable[str]) -> list[Observation]:
        """Return the observations that depend on these names. Raises SerializationError if one was not kept."""
        names = set(newer)
        depends_on_all = not names.isdisjoint((EVERYTHING, ANYTHING))
        if self._forgotten and (depends_on_all or not names.isdisjoint(self._forgotten)):
            raise SerializationError(
                "other clients have changed tables that this transaction has read, and it has read too much to "
                "compare: run the transaction again"
            )
        if depends_on_all:
            return self.observations
        return [each for each in self.observations if not names.isdisjoint(each.reads)]

    # Savepoints. ROLLBACK TO keeps the observations of a serializable transaction: the application may act on them.

    def savepoint(self, name: str) -> None:
        """Set a savepoint."""
        self.marks.append(Mark(fold(name), len(self.writes), len(self.observations)))

    def _find(self, name: str) -> int:
        for index in range(len(self.marks) - 1, -1, -1):
            if self.marks[index].name == fold(name):
                return index
        raise InvalidStatementError(f"no such savepoint: {name}")

    def has_mark(self, name: str) -> bool:
        """Return whether there is a savepoint of this name."""
        return any(mark.name == fold(name) for mark in self.marks)

    def release(self, name: str) -> None:
        """Remove a savepoint and those after it."""
        del self.marks[self._find(name) :]

    def rollback_to(self, name: str) -> None:
        """Undo the writes after a savepoint, which stays."""
        index = self._find(name)
        mark = self.marks[index]
        # The application knows that these writes succeeded, which the commit cannot show any more.
        for write in self.writes[mark.writes :]:
            self._undone_tables |= write.access.tables
            if write.is_certain and write.result is not None:
                self.observe(write.result)
        self._widen_writes(self.marks[index])
        kept = self.writes[: mark.writes]
        self.writes, self._written, self.own = [], set(), OwnRows()
        self.changes_schema, self.schema, self.copy = False, None, None
        for write in kept:
            self.add(write)
        del self.marks[index + 1 :]
        if self.isolation is Isolation.READ_COMMITTED:
            del self.observations[mark.observations :]


def _add_times(times: dict[Region, int], observations: Iterable[Observation]) -> None:
    for observation in observations:
        own, time = observation.times, observation.time
        for name in (EVERYTHING, *observation.reads):
            seen = time if own is None else own[name]
            times[name] = min(seen, times.get(name, seen))
