"""The steps of a transaction. Each has what was sent, as `items`, and what the program was told."""

from __future__ import annotations

import marshal
import re
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import repeat
from typing import Any, Literal, NamedTuple

from pyrqlite import _clock
from pyrqlite._engine.outcome import PendingRowid
from pyrqlite._engine.transaction.provisional import Cells
from pyrqlite._plan.access import Access, FindAccess
from pyrqlite._plan.key_changes import ANY_KEYS, KeyChanges
from pyrqlite._plan.packed_read import SpooledRows
from pyrqlite._plan.regions import EVERYTHING, Region
from pyrqlite._plan.resolutions import raised_resolutions, trigger_definitions
from pyrqlite._protocol.errors import statement_error, trigger_error
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import DatabaseError, SerializationError

# These errors say that the node is in trouble, not that another client has changed something.
NODE_ERRORS = ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_INTERRUPT", "SQLITE_BUSY", "SQLITE_CORRUPT")
# Like repr, marshal tells 1 from 1.0, but it is much faster. Later formats depend on the identity of objects.
_MARSHAL_FORMAT = 2
_HASH_BYTES = 32

# The rows of a result; or its counts, or its error, in the form of rows.
ObservedRows = Sequence[tuple[Any, ...]]


class Digest(NamedTuple):
    """A checksum that stands for a result of any size."""

    value: bytes
    # The same rows in another order are another result.
    is_ordered: bool
    # The rows list the schema. Those about the driver's tables do not count: it creates them at any time.
    lists_schema: bool
    # The rows were in a file, and may not fit into memory. So they are hashed one by one, which is slower.
    is_spooled: bool

    @classmethod
    def of(cls, rows: ObservedRows, is_ordered: bool = False, lists_schema: bool = False) -> Digest:
        """Return the digest of these rows."""
        form = is_ordered, lists_schema, type(rows) is SpooledRows
        return cls(_hash(rows, *form), *form)

    def matches(self, rows: ObservedRows) -> bool:
        """Return whether these rows are the same result."""
        return self.value == _hash(rows, self.is_ordered, self.lists_schema, self.is_spooled)


def _hash(rows: ObservedRows, is_ordered: bool, lists_schema: bool, is_spooled: bool) -> bytes:
    encoded: Iterable[bytes] = map(marshal.dumps, rows, repeat(_MARSHAL_FORMAT))
    if lists_schema:
        encoded = (row for row in encoded if INTERNAL_PREFIX.encode() not in row)
    if not is_spooled:
        data = b"".join(encoded if is_ordered else sorted(encoded))
        # Data that are shorter than a hash cannot be taken for one.
        return data if len(data) < _HASH_BYTES else sha256(data).digest()
    if not is_ordered:  # a sum is the same in any order
        return b"%x" % sum(int.from_bytes(sha256(row).digest()) for row in encoded)
    state = sha256()
    for row in encoded:
        state.update(row)
    return state.digest()


def _stems(names: Iterable[str]) -> list[str]:
    """SQLite numbers the columns of a subquery that have one name, from the sixth on with 32 random bits."""
    return [re.sub(r":\d{5,}$", "", name) for name in names]


@dataclass(slots=True, eq=False)
class Observation:
    """A result that must still hold at the commit: what it depends on, and how to get it again."""

    # The program's SQL, for error messages.
    statement: str
    # Returns `access` by another schema.
    find_access: FindAccess
    access: Access
    # The rows that the query `access.keys` has returned.
    keys: Sequence[Any]
    # When the result was true, by the clock of the version table.
    time: int
    # The result. `seal` replaces it by its digest.
    rows: ObservedRows
    # The statements that repeat it, and the function that finds the rows in their results.
    items: Sequence[Item]
    read: Callable[[Sequence[Result]], ObservedRows]
    # It has to be repeated in a dry run, after the writes that came before it.
    follows_writes: bool = False
    is_ordered: bool = False
    # It may depend on any row of its tables, as errors do.
    is_wide: bool = False
    # It shows a clock or a random number, so it may differ although the data are the same.
    is_volatile: bool = False
    # Only the rows that the transaction has written must stay as they were, as at READ COMMITTED.
    is_partial: bool = False
    # The statement has failed.
    is_error: bool = False
    # Its regions can be relied on. Else the commit replays the transaction.
    is_ordinary: bool = True
    # What the writes that it follows have read: the result may show it in what they have written.
    read_before: frozenset[Region] = frozenset()
    # If a local file was read, the version of each region in it.
    times: Mapping[str, int] | None = None
    # The write set of the transaction, if the statement ran without its writes.
    skipped: Set[Region] = frozenset()
    # The workspace has given the result, and repeats it. Its regions are those of covers, in `indexed`.
    is_local: bool = False
    # The names of its columns, if they may change. The last but one of `items` asks for them.
    names: list[str] | None = None
    _told: Digest | None = field(default=None, init=False)
    # The regions under which the history lists it: all that it has ever depended on.
    indexed: set[Region] = field(default_factory=set)
    # When the server last gave this result, by `_clock.now`.
    seen_at: float = field(default_factory=lambda: _clock.now())

    def seal(self) -> Digest:
        """Give up the rows, and return their digest."""
        if self._told is None:
            self._told = Digest.of(
                self.rows, self.is_ordered, "sqlite_master" in self.access.tables
            )
            self.rows = ()
        return self._told

    @classmethod
    def local(
        cls, statement: str, find_access: FindAccess, access: Access, *, is_ordered: bool
    ) -> Observation:
        """Return the observation for a result of the workspace. It has no regions yet."""
        return cls(
            statement,
            find_access,
            access,
            (),
            0,
            (),
            (),
            lambda _: (),
            True,
            is_ordered,
            is_local=True,
        )

    @property
    def is_repeatable(self) -> bool:
        """Whether another result proves a conflict. If not, it is compared only when a region is newer."""
        return not (self.is_volatile or self.is_partial)

    @property
    def reads(self) -> frozenset[Region]:
        """The regions that the result depends on."""
        if self.is_partial:
            return self.read_before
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
                # Now it meets a row that the transaction has changed.
                raise conflict(self.statement, self.reads)

    def check(self, results: Sequence[Result]) -> None:
        """Raise SerializationError if the results of `items` differ."""
        if len(results) < len(self.items) or not self._is_same(results):
            raise conflict(self.statement, self.reads)
        self.seen_at = _clock.now()

    def _is_same(self, results: Sequence[Result]) -> bool:
        if self.names is not None and _stems(self.names) != _stems(results[-2].columns or ()):
            return False
        try:
            return self.seal().matches(self.read(results))
        except DatabaseError as error:
            if error.sqlite_errorname in (*NODE_ERRORS, "SQLITE_TOOBIG"):
                raise  # it says nothing about the rows, and another attempt would meet it too
            return False


@dataclass(slots=True, eq=False)
class Write:
    """A write, for one row or many, that the commit applies."""

    # The program's SQL, for error messages.
    statement: str
    # The statements to send, with constants for clocks and with reserved keys.
    items: Sequence[Item]
    # Returns `access` by another schema.
    find_access: FindAccess
    access: Access
    # The program knows its result. In a pipeline it does not.
    is_observed: bool
    # The statement, if it is DDL.
    definition: Statement | None = None
    # The workspace has run it. If not, it has to know the tables and columns that are `changed()`.
    is_local: bool = False
    changed: Callable[[], Mapping[str, frozenset[str] | None]] = dict
    # The column, as table.column, that the driver has given values to.
    own_key: str = ""
    key_changes: KeyChanges = ANY_KEYS
    # The result of its dry run, if it had one.
    result: Observation | None = None
    # Every successful run has the same result, so the commit need not validate that.
    is_certain: bool = False
    # The schema after DDL, if it is known.
    schema_after: Schema | None = None
    # It is an INSERT, REPLACE, UPDATE or DELETE.
    is_dml: bool = False
    # The last rowid that SQLite has made for it in the workspace. On the server it has to make the same.
    local_key: int | None = None
    # The rowid that SQLite makes for it, if its outcome had none.
    rowid: PendingRowid | None = None
    # Its count with the rows of triggers and foreign keys, if that was measured.
    total_changes: int | None = None
    # What has found these two: each runs the write and undoes it, so a replay has it just before the write.
    trials: tuple[Observation, ...] = ()
    # The count that the program was told; -1 if there is none.
    rowcount: int = -1
    # Its regions and its result can be relied on. Else the commit replays the transaction.
    is_ordinary: bool = True
    # It may store a clock or a random number that is no constant.
    is_volatile: bool = False
    # Its target, if such values cannot get there.
    steady_table: str | None = None
    # False if the workspace has seen that its triggers read no clock.
    may_read_clock: bool = True
    # Where it was the first to store values that the commit replaces.
    provisional: Cells = field(default_factory=dict)
    # The one that it was planned with.
    schema: Schema | None = None
    # The tables in which the server may store an orphan for it. The commit checks them.
    unchecked_tables: frozenset[str] = frozenset()
    # Only the commit runs it: see `deferred_copies.py`.
    is_deferred: bool = False
    # It is DDL after such a write, so only the commit finds the rows that violate it.
    has_missed_rows: bool = False

    @property
    def dry_run_items(self) -> Sequence[Item]:
        """What a dry run has in the places of `items`."""
        return ["SELECT 1"] * len(self.items) if self.is_deferred else self.items

    @property
    def changes_schema(self) -> bool:
        """Whether it is DDL."""
        return self.definition is not None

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
        follows_writes: bool = False,
    ) -> Observation:
        """Return the result of the write, which `read` finds in the `results` of `items`, as an observation."""
        rows = read(results)
        return Observation(
            self.statement,
            self.find_access,
            self.access,
            (),
            time,
            rows,
            items,
            read,
            follows_writes,
        )

    def check(self, results: Sequence[Result], schemas: Set[Schema]) -> None:
        """Raise an error if the write has failed in a dry run, or has another result than the program was told."""
        for result in results:
            if result.error is not None:
                raise self.failure(result.error, schemas)
        if self.result is not None:
            if self.result.is_repeatable:
                self.result.check(results)
        elif len(results) == 1 and self.rowcount not in (-1, results[0].rows_affected):
            raise conflict(self.statement, self.access.read_set)

    def failure(self, text: str, schemas: Set[Schema] = frozenset()) -> Exception:
        """Return the error to raise if the write fails with this text, after it has succeeded in a dry run."""
        error = statement_error(text)
        if error.sqlite_errorname in NODE_ERRORS:
            return error
        if not self.is_observed or self.has_missed_rows:
            if any(raised_resolutions(text, trigger_definitions(each)) for each in schemas):
                error = trigger_error(text)
            error.args = (f"{error} (in a pipeline: {self.statement})",)
            return error
        lost = SerializationError(
            "another client has written something meanwhile that this write of the transaction conflicts with: "
            f"run the transaction again. The statement: {self.statement}",
            self.statement,
            self.access.write_set,
        )
        if not self.own_key or not text.endswith(f": {self.own_key}"):
            lost.sqlite_errorname = error.sqlite_errorname
        return lost


def conflict(statement: str, regions: frozenset[Region]) -> SerializationError:
    """Return the error for a statement whose result has changed."""
    return SerializationError(
        "another client has changed what this transaction has read: run the transaction again. "
        f"The statement: {statement}",
        statement,
        regions,
    )


class SavepointStep(NamedTuple):
    """A statement about a savepoint. It tells the program nothing, but decides which writes later steps see."""

    verb: Literal["SAVEPOINT", "RELEASE", "ROLLBACK TO"]
    name: str

    @property
    def items(self) -> Sequence[Item]:
        """The statement that repeats it."""
        return [f"{self.verb} {quote_name(self.name)}"]


# A read or a failed statement, a successful write, or a statement about a savepoint.
Step = Observation | Write | SavepointStep
