"""Steps: the statements that a transaction has run, each with its observed result and a way to run it again.

A newer version of a region only says that a result *may* have changed. To decide, validation runs the step again
and compares. Without steps, every write to a nearby row would be a conflict.

- `LoggedStatement`: a query, or a statement that has failed.
- `Write`: a successful write, which the commit applies.
- `LoggedPredicate`: rows fetched for the sandbox. It is in the read set, but not in `StatementLog.entries`.
- `LoggedSavepoint`: SAVEPOINT, RELEASE or ROLLBACK TO.

Who owns what: the code in `statements/` creates a step and fills in its result. Afterwards the log marks it as
undone or void, and the read set advances `time` and `seen_at`. The workspace sets `observed` for a local step (one
that the sandbox has answered), and owns the rows of a `LoggedPredicate`.

rule                                                      without it

`observed` is the result that the program got. Later it   Validation would compare with a result that the program
is only replaced by its digest.                           has never seen.

A step runs again where it first ran: in the sandbox if   It would miss the transaction's own writes, and report a
`is_local`, else in a dry run if `follows_writes`.        false conflict.

A step that is not `is_repeatable` is compared only if    A query with a clock or a random value would always
one of its regions is newer.                              conflict.

Steps compare and hash by identity.                       Two runs of one statement would be a single entry of the
                                                          read set.

A write that fails after the program saw it succeed is a  The program would get an IntegrityError at the commit, and
SerializationError.                                       would not retry.

An error of the node, such as a full disk, is never a     The program would retry in vain, and never see the cause.
conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from pyrqlite import _monotonic
from pyrqlite._database.state.cursor_result import PendingRowid
from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL, ConflictRange
from pyrqlite._plan.conflicts.predicate import Predicate, Row
from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._plan.effects.on_conflict import raised_resolutions, trigger_definitions
from pyrqlite._plan.keys.max_key_changes import ANY_KEYS, KeyChanges
from pyrqlite._plan.packing.packed_query import unpack_spooled
from pyrqlite._plan.sandboxing.sandbox_plan import SandboxPlan
from pyrqlite._protocol.error_mapping import statement_error, trigger_error
from pyrqlite._protocol.messages import WireResult, WireStatement
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.log.digest import Digest, ResultRows
from pyrqlite.errors import DatabaseError, DataError, SerializationError
from pyrqlite.types import Value

# These errors say that the node is in trouble, not that another client has changed something.
NODE_ERRORS = ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_INTERRUPT", "SQLITE_BUSY", "SQLITE_CORRUPT")
# A result of more bytes is never copied.
LARGE_RESULT = 1 << 20
# What a dry run has around statements that must leave nothing behind.
BEGIN_UNDONE = "SAVEPOINT _pyrqlite_undone"
END_UNDONE = ("ROLLBACK TO _pyrqlite_undone", "RELEASE _pyrqlite_undone")


def repeated_rows(width: int, results: Sequence[WireResult]) -> ResultRows:
    """Unpack the rows of a query that ran again as its `ReadPlan.repetition`, which is the last of `results`."""
    return unpack_spooled(results[-1].check().values[0], [("", "")] * width, "surrogateescape")


@dataclass(slots=True, eq=False)
class BoundPlan:
    """What the sandbox needs to run a step: a plan and its values."""

    plan: SandboxPlan
    rows: Sequence[Row]
    reserved: range = range(0)  # the keys that the driver has put among the values
    # The scale of the fetch limits at which the sandbox could not run it; 0 if it could. A larger scale retries.
    refused_at: int = 0
    # The results of calls that read the clock, by function and arguments. Each run gets the same ones.
    readings: dict[tuple[Value, ...], Value] = field(default_factory=dict)
    # The tables that its last run has looked at.
    tables: Set[str] = frozenset()


@dataclass(slots=True, eq=False)
class LoggedStatement:
    """A statement that has run. It is a read or a failed statement, unless it is a `Write`."""

    # The program's SQL, for error messages.
    statement: str
    rw_sets: ReadWriteSets
    # The statements that run it on the server, and the function that turns their results into rows to compare.
    wire_statements: Sequence[WireStatement] = ()
    read: Callable[[Sequence[WireResult]], ResultRows] | None = None
    # The result that the program got; None if there is nothing to compare. `seal` replaces rows by their digest.
    observed: ResultRows | Digest | None = None
    # When the server last gave this result, by the clock of the version table.
    time: int = 0
    # It has seen the writes before it. On the server, only a dry run can run it again.
    follows_writes: bool = False
    # There were writes before it, but none to its regions.
    skips_writes: bool = False
    bound_plan: BoundPlan | None = None
    # The sandbox has given its result, and runs it again.
    is_local: bool = False
    is_ordered: bool = False
    # About how many bytes its result has.
    size: int = 0
    # The same data gives the same result. If not, as with a clock, it runs again only when a region is newer.
    is_repeatable: bool = True
    # Its regions include all that its result depends on. Otherwise the commit replays the transaction.
    has_complete_read_set: bool = True
    is_error: bool = False
    # ROLLBACK TO has undone it. The commit does not apply it, but the program may have acted on its result.
    is_undone: bool = False
    # Nothing rests on it, so it never runs again.
    is_void: bool = False
    # When its result was last compared, by `_monotonic.now`.
    seen_at: float = 0.0

    def seal(self) -> Digest:
        """Replace the observed rows by their digest, to free memory, and return it."""
        assert self.observed is not None
        if not isinstance(self.observed, Digest):
            lists_schema = "sqlite_master" in self.rw_sets.tables
            self.observed = Digest.of(
                self.observed, self.is_ordered, lists_schema, self.size > LARGE_RESULT
            )
        return self.observed

    def compare(self, results: Sequence[WireResult]) -> None:
        """Raise SerializationError unless these results of `wire_statements` equal the observed result."""
        if self.read is None:
            return
        try:
            is_same = len(results) == len(self.wire_statements) and self.seal().matches(
                self.read(results)
            )
        except DatabaseError as error:
            if error.sqlite_errorname in (*NODE_ERRORS, "SQLITE_TOOBIG"):
                raise  # it says nothing about the rows, and another attempt would meet it too
            is_same = False
        if not is_same:
            raise self.conflict()
        self.seen_at = _monotonic.now()

    def conflict(self) -> SerializationError:
        """Return the error to raise if its result has changed."""
        return SerializationError(
            "another client has changed what this transaction has read: run the transaction again. "
            f"The statement: {self.statement}",
            self.statement,
            self.rw_sets.wide if self.is_error and not self.is_local else self.rw_sets.read_set,
        )


@dataclass(slots=True, eq=False)
class LoggedPredicate(LoggedStatement):
    """The rows that were fetched for a predicate. The commit validates them once a result depends on them."""

    is_local: bool = True
    predicate: Predicate = Predicate("")
    rows: Sequence[Row] = ()  # on the server, without the writes of the transaction
    conflict_ranges: Set[ConflictRange] = frozenset()
    is_observed: bool = False


@dataclass(slots=True, eq=False)
class Write(LoggedStatement):
    """A successful write, for one row or many. The commit applies its `wire_statements`."""

    # The program knows its result. In a pipeline it does not.
    has_result: bool = True
    is_analyze: bool = False
    # The statement, if it is DDL.
    definition: Statement | None = None
    # It is an INSERT, REPLACE, UPDATE or DELETE.
    is_dml: bool = False
    # Returns the tables and columns that the sandbox does not know any more if only the server runs it.
    changed: Callable[[], Mapping[str, frozenset[str] | None]] = dict
    # The column, as table.column, that the driver has given values to.
    own_key: str = ""
    key_changes: KeyChanges = ANY_KEYS
    # The schema that it was planned with, and the one after DDL, if that is known.
    schema: Schema | None = None
    schema_after: Schema | None = None
    # The rowcount that the program got; -1 if there is none.
    rowcount: int = -1
    # The last rowid that SQLite has made for it in the sandbox. On the server it has to make the same.
    local_key: int | None = None
    # The rowid that SQLite makes for it, if its outcome had none; and the step that has found that.
    rowid: PendingRowid | None = None
    rowid_entry: LoggedStatement | None = None
    # It may store a clock or a random number that is no constant.
    is_volatile: bool = False
    # Its target table, if clocks and random numbers cannot end up there.
    steady_table: str | None = None
    # Only the commit runs it: see `_transaction/log/deferred_copies.py`.
    is_deferred: bool = False
    # It is DDL after a deferred copy, so only the commit finds the rows that violate it.
    has_missed_rows: bool = False

    @property
    def dry_run_statements(self) -> Sequence[WireStatement]:
        """The statements for a dry run: `wire_statements`, or as many no-ops if the write is deferred."""
        return (
            ["SELECT 1"] * len(self.wire_statements) if self.is_deferred else self.wire_statements
        )

    @property
    def changes_schema(self) -> bool:
        """Whether it is DDL."""
        return self.definition is not None

    @property
    def has_known_tables(self) -> bool:
        """Whether the tables that it writes are known."""
        return WRITES_ALL not in self.rw_sets.written

    def check(self, results: Sequence[WireResult], *, is_possibly_stale: bool = False) -> None:
        """Raise an error if the write has failed in a dry run, or its result differs from the observed one."""
        for result in results:
            if result.error is not None:
                raise self.failure(result.error)
        if self.read is not None:
            if self.is_repeatable or is_possibly_stale:
                self.compare(results)
        elif len(results) == 1 and self.rowcount not in (-1, results[0].rows_affected):
            raise self.conflict()
        if self.local_key is not None and results[-1].last_insert_id not in (None, self.local_key):
            raise self.conflict()

    def failure(self, text: str) -> DatabaseError:
        """Return the error to raise if it fails on the server with this text."""
        error = statement_error(text)
        if error.sqlite_errorname in NODE_ERRORS:
            return error
        if not self.has_result or self.has_missed_rows:
            if isinstance(error, DataError) and not error.sqlite_errorname:
                return error  # a failed conversion names its column, and its SQL is very long
            if raised_resolutions(text, trigger_definitions(self.schema)):
                error = trigger_error(text)
            error.args = (f"{error} (in a pipeline: {self.statement})",)
            return error
        lost = SerializationError(
            "another client has written something meanwhile that this write of the transaction conflicts with "
            f"({error}): run the transaction again. The statement: {self.statement}",
            self.statement,
            self.rw_sets.write_set,
        )
        if not self.own_key or not text.endswith(f": {self.own_key}"):
            lost.sqlite_errorname, lost.__cause__ = error.sqlite_errorname, error
        return lost


class LoggedSavepoint(NamedTuple):
    """A savepoint statement. It has no result, but decides which writes later steps see."""

    verb: Literal["SAVEPOINT", "RELEASE", "ROLLBACK TO"]
    name: str
    depth: int  # from 0

    @property
    def sql(self) -> str:
        """The statement that repeats it."""
        return f"{self.verb} {quote_name(self.name)}"
