"""The plan of a statement: all that follows from its text and a schema, whatever its parameters are.

The rest of the driver asks a plan, and the plan asks the other modules of this package. Each answer is computed
at its first use, and the schema caches the plans of statements that are likely to be repeated. Without that,
every execution would analyse the syntax tree again, and compile the statement in the client's SQLite.

Connections share plans. So a plan holds no parameter values and no state of a connection, and sends nothing. A
new schema gets new plans.

The names of tables are *folded*: in lower case, as SQLite compares them. A *region* is a named part of the
database, the unit of read sets and write sets. The *sandbox* is the SQLite in the client, in which a transaction
runs its statements before the commit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Self

from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.binding.column_values import constant_rows
from pyrqlite._plan.binding.result_columns import (
    HEX,
    ResultColumns,
    count_columns,
    known_columns,
    shows_columns,
    with_long_reals,
)
from pyrqlite._plan.binding.statement_shape import resolution
from pyrqlite._plan.binding.where_terms import ScopeEntry, is_found_by_key
from pyrqlite._plan.conflicts.conflict_ranges import Partition
from pyrqlite._plan.conflicts.read_set_completeness import (
    has_complete_read_set,
    is_volatile,
    promises_order,
    shows_implicit_rowid,
    steady_table,
    table_of_certain_rows,
)
from pyrqlite._plan.conflicts.read_write_sets import (
    ReadWriteSets,
    ReadWriteSetsPlan,
    bind_rw_sets,
    plan_rw_sets,
)
from pyrqlite._plan.conflicts.schema_fingerprint import CHILDREN_OF, used_names
from pyrqlite._plan.determinism.computed_times import guard_computed_times
from pyrqlite._plan.determinism.freeze import BoundTimes, bind_times
from pyrqlite._plan.determinism.static_rewrites import StaticRewrite, plan_constants
from pyrqlite._plan.determinism.tie_breaking import break_ties
from pyrqlite._plan.determinism.volatile_calls import VolatileCalls, calls_in
from pyrqlite._plan.effects.change_counters import CounterEffects, appended_table, plan_counts
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.keys.key_injection import UnkeyedInsert, unkeyed_insert, with_key
from pyrqlite._plan.keys.max_key_changes import KeyChangesPlan, plan_key_changes
from pyrqlite._plan.packing.bulk_insert import has_independent_rows, is_packable
from pyrqlite._plan.packing.captured_returning import Capture, plan_capture
from pyrqlite._plan.packing.packed_query import PackedRead, columns_query
from pyrqlite._plan.packing.packed_returning import (
    PackedReturning,
    makes_rowid,
    pack_returning,
    returns_only_key,
)
from pyrqlite._plan.row_locks import ClaimPlan, locked_entries
from pyrqlite._plan.sandboxing.sandbox_plan import (
    CachedRead,
    SandboxPlan,
    changed_columns,
    plan_cached_read,
    plan_sandbox,
)
from pyrqlite._plan.sandboxing.scans import ORDER_OF_ROWS
from pyrqlite._plan.sandboxing.supported_sql import FUNCTIONS
from pyrqlite._plan.write_splitting import SplitWrite
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import ParameterizedStatement, Statement, StatementKind
from pyrqlite.errors import NotSupportedError
from pyrqlite.types import Value

# An empty schema, whose cache holds the plans that are made without one.
_NO_SCHEMA = Schema(0, False, {}, {}, {})
_MAX_FORMS = 8  # cached rewrites of one statement; it usually has one
_READ = StatementKind.READ


def plan(statement: Statement, schema: Schema | None) -> ReadPlan | WritePlan:
    """Return the plan of a statement. All but SELECT and VALUES count as writes."""
    kind = ReadPlan if statement.kind is _READ else WritePlan
    if not statement.recurs:
        return kind(statement, schema)
    kept: ReadPlan | WritePlan = (schema or _NO_SCHEMA).keep(kind, statement, schema)
    return kept


def rw_sets_of(
    statement: Statement, rows: Sequence[Sequence[Value]], schema: Schema | None
) -> ReadWriteSets:
    """Return the read set and the write set of a statement that runs once for each row of parameters."""
    return plan(statement, schema).rw_sets_for(rows)


@dataclass(eq=False)
class Plan:
    """The analyses that apply to both queries and writes."""

    statement: Statement
    schema: Schema | None  # None if it is not known

    @classmethod
    def of(cls, statement: Statement, schema: Schema | None) -> Self:
        """Return the plan of a statement, cached if it recurs. Call it on the class that fits the statement."""
        if not statement.recurs:
            return cls(statement, schema)
        kept: Self = (schema or _NO_SCHEMA).keep(cls, statement, schema)
        return kept

    def variant(self, statement: Statement) -> Self:
        """Return the plan of a rewritten form of this statement, for the same schema."""
        return self if statement is self.statement else self.of(statement, self.schema)

    @cached_property
    def calls(self) -> VolatileCalls:
        """The calls of clocks, random functions and change counters in the statement, without its triggers."""
        return calls_in(self.statement)

    @cached_property
    def constants(self) -> StaticRewrite:
        """The rewrites that give the statement the same result on every node.

        Raises NotSupportedError if there are none that do.
        """
        return plan_constants(self.statement, self.schema)

    @cached_property
    def is_constant(self) -> bool:
        """Whether the statement has the same result on every node without a rewrite.

        Raises NotSupportedError if no rewrite can give it that.
        """
        statement, calls, causes, _ = self.constants
        return statement is self.statement and not (calls.all or causes)

    @cached_property
    def with_bound_times(self) -> BoundTimes | None:
        """The statement with placeholders in place of the clock; None if it needs other rewrites too."""
        return bind_times(self.statement, self.calls, self.schema)

    @cached_property
    def completed(self) -> Self | None:
        """The plan of the statement with the DEFAULTs and guards of `constants`; None if it needs none."""
        statement = self.constants.statement
        return None if statement is self.statement else self.of(statement, self.schema)

    @cached_property
    def rw_sets(self) -> ReadWriteSetsPlan:
        """The tables that the statement reads and writes, and how its parameters narrow them to regions."""
        return plan_rw_sets(self.statement, self.schema)

    @cached_property
    def has_complete_read_set(self) -> bool:
        """Whether the read set has all that the result depends on, so that a commit needs no replay."""
        return has_complete_read_set(self.statement.tree, self.schema, self.rw_sets.wide)

    @cached_property
    def is_volatile(self) -> bool:
        """Whether two runs on the same data may return or store different values."""
        return is_volatile(self.statement, self.schema)

    @cached_property
    def steady_table(self) -> str | None:
        """The folded target of a write, if it copies from no table and no trigger writes there too; else None."""
        return steady_table(self.statement.tree, self.schema, self.rw_sets.wide)

    @cached_property
    def shows_implicit_rowid(self) -> bool:
        """Whether it may show a rowid that SQLite chooses only at the commit."""
        return shows_implicit_rowid(self.statement, self.schema, self.rw_sets.wide)

    @cached_property
    def used_names(self) -> frozenset[str]:
        """The folded names of the tables and views whose definitions the plan depends on."""
        if self.schema is None:
            return frozenset()
        return used_names(self.statement, self.schema, self.rw_sets.wide.written)

    @cached_property
    def has_unknown_table(self) -> bool:
        """Whether the statement writes or locks rows, and the schema lacks one of its tables."""
        if self.schema is None or not (self.statement.is_dml or self.statement.locks):
            return False
        names = self.used_names
        if self.statement.locks:  # the `used_names` of a query have only known tables
            root = self.statement.tree
            tables = (each.name.folded for each in root.walk(tree.TableRef) if not each.arguments)
            names = frozenset(tables) - {each.name.folded for each in root.walk(tree.CTE)}
        return not all(map(self.schema.texts_of, names))

    @cached_property
    def may_need_newer_schema(self) -> bool:
        """Whether a transaction has to check that its cached schema is current before it runs the statement."""
        return self.statement.kind is StatementKind.DDL or self.has_unknown_table

    @cached_property
    def asserted_names(self) -> frozenset[str]:
        """The names whose definitions must be unchanged on the server when the statement takes effect.

        They are `used_names` and, if foreign keys are enforced, an entry for the children of each table in which
        it may delete rows or change keys: a new child table would change what the statement does.
        """
        if self.schema is None or not self.schema.enforces_foreign_keys:
            return self.used_names
        wide = self.rw_sets.wide
        return self.used_names | {
            CHILDREN_OF + name
            for name in wide.written
            if Partition.by_existence(name).unspecified in wide.write_set
        }

    @cached_property
    def sandbox(self) -> SandboxPlan | str:
        """How the statement runs in the sandbox; or, as a text, the reason why it cannot."""
        if self.schema is None or not self.rw_sets.wide.has_known_tables:
            return "the driver cannot tell its tables"
        try:
            return plan_sandbox(self.statement, self.schema, self.rw_sets.wide.written)
        except NeedsServer as reason:
            return str(reason)

    def rw_sets_for(self, rows: Sequence[Sequence[Value]]) -> ReadWriteSets:
        """Return the read set and the write set for these rows of parameters."""
        wide, narrow = self.rw_sets
        if narrow is not None and len(rows) == 1:
            return narrow(rows[0]) or wide
        return bind_rw_sets(self.statement, self.rw_sets, rows)


class ReadPlan(Plan):
    """The plan of a SELECT or VALUES."""

    @cached_property
    def shows_columns(self) -> bool:
        """Whether `columns` needs a schema."""
        return shows_columns(self.statement)

    @cached_property
    def columns(self) -> ResultColumns | None:
        """Its result columns; None if only the server can tell them."""
        return known_columns(self.statement, self.schema or _NO_SCHEMA)

    @cached_property
    def packed(self) -> Callable[[Statement, int | None, bool, bool], PackedRead]:
        """`packed(sent, width, asks, long_reals)` returns the form of the query whose values arrive exactly.

        `sent` is the statement as bound to its parameters, which may have changed its text. `width` is the
        number of columns, if an earlier response has shown it. With a `width`, or with `asks`, the names and
        types of the columns come from the server and not from the schema. `long_reals` is for a server whose
        JSON rounds a REAL.
        """
        return lru_cache(_MAX_FORMS)(partial(_pack, self.statement, self.columns))

    @cached_property
    def usual_form(self) -> PackedRead:
        """The result of `packed` in the common case: the original text, no known width, a recent server."""
        return _pack(self.statement, self.columns, self.statement, None, False, False)

    @cached_property
    def repetition(self) -> Callable[[int, bool], str]:
        """`repetition(width, long_reals)` returns the SQL that runs the query again, to validate its result.

        Its packing suits values of any type, since the rows may have changed by then.
        """
        return lru_cache(_MAX_FORMS)(partial(_repeat, self.statement))

    @cached_property
    def cached_read(self) -> CachedRead | None:
        """How the result can fill the row cache, which saves the sandbox a fetch; None if it cannot."""
        return (
            None
            if isinstance(self.sandbox, str)
            else plan_cached_read(self.statement, self.sandbox)
        )

    @cached_property
    def locked(self) -> list[ScopeEntry]:
        """The entries of FROM that its FOR UPDATE locks. Raises ProgrammingError for a wrong name after OF."""
        return locked_entries(self.statement, self.schema)

    @cached_property
    def claim(self) -> ClaimPlan:
        """The queries for SKIP LOCKED or NOWAIT. Raises CannotClaimError if there are none."""
        return ClaimPlan(self.statement, self.locked)

    @cached_property
    def has_unknown_calls(self) -> bool:
        """Whether it may call a function that the driver does not know. Such a function may write."""
        root = self.statement.tree
        calls = root.walk(tree.FunctionCall)
        return root.has(tree.Unknown) or any(call.function not in FUNCTIONS for call in calls)

    @cached_property
    def counts_objects(self) -> bool:
        """Whether it counts rows of sqlite_schema, and reads nothing else."""
        if self.rw_sets.wide.tables not in ({"sqlite_master"}, {"sqlite_schema"}):
            return False
        return any(call.function == "count" for call in self.statement.tree.walk(tree.FunctionCall))

    @cached_property
    def is_ordered(self) -> bool:
        """Whether validation has to compare the order of the rows too."""
        return promises_order(self.statement, self.schema) and not self.calls.is_random


class WritePlan(Plan):
    """The plan of an INSERT, REPLACE, UPDATE or DELETE, or of another statement that may change something."""

    # A cache for `_database/writes/autocommit.py`: the `WriteForm` of the request that carries this write.
    form: Any = None
    # For the same module: the values of the last run with RETURNING, if that has found no row.
    idle_values: tuple[object, ...] | None = None

    @cached_property
    def keys(self) -> UnkeyedInsert | None:
        """How the driver can pass the keys of the new rows of an INSERT; None if it cannot, or need not."""
        return unkeyed_insert(self.statement, self.schema) if self.schema else None

    @cached_property
    def key_changes(self) -> KeyChangesPlan:
        """How the write changes the largest key of each table."""
        return plan_key_changes(self.statement, self.schema)

    @cached_property
    def with_key(self) -> Callable[[int, str], WritePlan]:
        """`with_key(place, sql)` returns the plan of the INSERT with `sql` as the key of its first row.

        `place` is the index of the key in a row.
        """
        return lru_cache(_MAX_FORMS)(partial(_with_key, self.statement, self.schema))

    @cached_property
    def returning(self) -> PackedReturning:
        """How the rows of RETURNING are packed, so that their values arrive exactly.

        If the target is a view, the caller first has to put it into `schema.described`.
        """
        return pack_returning(self.statement, self.schema)

    @cached_property
    def without_returning(self) -> WritePlan | None:
        """The plan without RETURNING, if that clause shows only the rowid of one new row; else None.

        Every response has the last rowid anyway.
        """
        counts, statement = self.counts, self.statement
        if (
            counts.is_one_row
            and not counts.is_ambiguous
            and returns_only_key(statement, self.schema)
        ):
            return self.variant(statement.variant(statement.without_returning))
        return None

    @cached_property
    def capture(self) -> Capture | None:
        """How triggers can collect the rows that RETURNING shows; None if they cannot."""
        return plan_capture(self.statement, self.schema)

    @cached_property
    def probe(self) -> SplitWrite | None:
        """A split whose query finds the rows that an UPDATE or DELETE would change; None if there is none."""
        if self.schema is None or isinstance(self.statement.tree, tree.Insert):
            return None
        try:
            return SplitWrite(self.statement, self.schema)
        except NeedsServer:
            return None

    @cached_property
    def is_packable(self) -> bool:
        """Whether many rows of values can travel as one JSON text."""
        return is_packable(self.statement) and has_independent_rows(self.statement, self.schema)

    @cached_property
    def makes_rowid(self) -> bool:
        """Whether the last rowid in the server's response is that of a row which this statement has inserted."""
        return makes_rowid(self.statement, self.schema)

    @cached_property
    def counts(self) -> CounterEffects:
        """What the row count of the write implies for `last_insert_rowid()`, `changes()` and `total_changes()`."""
        return plan_counts(self.statement, self.schema)

    @cached_property
    def appended_table(self) -> str | None:
        """The folded name of the table, if each inserted row gets the next implicit rowid; else None."""
        return appended_table(self.statement, self.schema)

    @cached_property
    def resolution(self) -> str:
        """The word after INSERT OR, or UPDATE OR; empty if there is none."""
        return resolution(self.statement)

    def changed_columns(self) -> dict[str, frozenset[str] | None]:
        """Return the tables whose rows it may change, with the columns that it may set; None for all."""
        if self.schema is None or self.statement.kind is not StatementKind.WRITE:
            return {}
        return changed_columns(self.statement.tree, self.schema, self.rw_sets.wide.written)

    def is_certain(self, *, has_own_keys: bool) -> bool:
        """Return whether every successful run has the same result, so that the result needs no validation.

        `has_own_keys` says that SQLite chooses no key that the program sees, as when the driver has passed the
        keys.
        """
        insert = self.statement.tree
        if self.schema is None or not isinstance(insert, tree.Insert):
            return self.statement.kind is not StatementKind.WRITE
        table = table_of_certain_rows(self.statement, self.schema)
        return table is not None and (has_own_keys or insert.has_update or not table.rowid_column)

    @cached_property
    def split(self) -> SplitWrite | None:
        """The write as a query and a write of constants; None if that is impossible or gains nothing.

        There are two reasons to split. Each row needs a random value of its own, which all nodes must agree on.
        Or the sandbox refuses the write only because the order of rows matters, so that a split may save dry
        runs.
        """
        node, schema = self.statement.tree, self.schema
        if schema is None or not isinstance(node, tree.Write) or _has_given_rows(node, schema):
            return None
        is_random = self._may_be_random_for_rows()
        if not (is_random or self.sandbox == ORDER_OF_ROWS):
            return None
        try:
            # The query has to choose the same rows, and compute the same times, as the write would.
            same = guard_computed_times(break_ties(self.statement, schema, by_rowid=False), schema)
            split = SplitWrite(same, schema, draws=True)
        except (NeedsServer, NotSupportedError):
            return None
        return (
            split if split.is_random == is_random and (is_random or not split.uses_rowid) else None
        )

    def _may_be_random_for_rows(self) -> bool:
        """Return whether the write may need another random value for each row."""
        try:
            return self.constants.counts_rows
        except NotSupportedError:
            # If a split does not help, planning the write of constants raises this again.
            return True

    @cached_property
    def copies_rows(self) -> bool:
        """Whether it inserts the rows of a query."""
        node = self.statement.tree
        return isinstance(node, tree.Insert) and node.query is not None


def _has_given_rows(write: tree.Write, schema: Schema) -> bool:
    """Return whether a write lists its rows, or gives the key of its only row. A split gains nothing then."""
    if isinstance(write, tree.Insert):
        return write.query is None or constant_rows(write) is not None
    if write.has(tree.From):
        return constant_rows(write) is not None
    return is_found_by_key(write, schema, needs_constants=True)


def _pack(
    original: Statement,
    known: ResultColumns | None,
    sent: Statement,
    width: int | None,
    asks: bool,
    long_reals: bool,
) -> PackedRead:
    columns = known if width is None and not asks else None
    query = ParameterizedStatement(original, sent, ())
    return PackedRead(query, columns, width or count_columns(sent), long_reals=long_reals)


def _repeat(statement: Statement, width: int, long_reals: bool) -> str:
    return columns_query(statement, (with_long_reals(HEX) if long_reals else HEX,) * width)


def _with_key(statement: Statement, schema: Schema | None, place: int, key: str) -> WritePlan:
    return WritePlan(with_key(statement, place, key), schema)
