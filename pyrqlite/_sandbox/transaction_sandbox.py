"""Run the statements of a transaction in a private SQLite that has a part of the server's rows.

The invariant: for each predicate (set of rows) that it holds, it has exactly the rows that the server would have
after the transaction's writes. So a statement that reads only such predicates has the server's result.

| rule | without it |
|---|---|
| a write that lacks a predicate is undone, to be run again | its effect would rest on too few rows |
| functions on which the two SQLites may differ are refused | the commit would store what the program never saw |
| each run of a statement gets the same clock readings | a replay would give another result |
| a long statement is left to the server | it would block the event loop, beyond any timeout |
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import apsw

from pyrqlite._plan.binding.lazy_schema_copy import PLACEHOLDER, LazySchemaCopy
from pyrqlite._plan.binding.schema_copy import empty_copy
from pyrqlite._plan.conflicts.predicate import Predicate, Row, TableLayout, layouts_of
from pyrqlite._plan.fallback import NeedsServer, SandboxLost, SandboxStorageError
from pyrqlite._plan.sandboxing import supported_sql
from pyrqlite._plan.sandboxing.sandbox_plan import ResultScope, SandboxPlan
from pyrqlite._sandbox import constraint_hooks
from pyrqlite._sandbox.ddl_effects import DdlEffect, run_ddl
from pyrqlite._sandbox.loaded_predicates import Checkpoint, LoadedPredicates, Stale
from pyrqlite._sandbox.run_result import ClockReadings, SandboxRun
from pyrqlite._sandbox.sandbox import STORAGE_ERRORS, Sandbox
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.planner_statistics import STATISTICS_TABLES, Statistics
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import Statement

# A longer statement is the server's work: it would hold up the event loop, and no timeout would end it.
_MAX_TICKS, _INSTRUCTIONS_PER_TICK = 50, 100_000
_NO_ROWID = -(2**63)
_EXISTENCE = ResultScope.EXISTENCE
# A longer statement is usually a list of values, and takes up to a megabyte when compiled.
_MAX_CACHED_LENGTH = 2000
_numbers = itertools.count()


class _Definitions:
    """The schema of a sandbox between two DDL statements, and the hooks that it has for it."""

    def __init__(self, schema: Schema) -> None:
        self.schema, self.layouts = schema, layouts_of(schema)
        self.hooks = constraint_hooks.Hooks(schema, self.layouts.__getitem__)
        # The tables that are prepared for writes, in order, with the DDL for it.
        self.hooked: dict[str, list[str]] = {}
        self.ready: set[tuple[str, bool]] = set()  # as `SandboxPlan.uses`
        # Before each statement. After DDL, one from apsw's cache would describe its old columns.
        self.prefix = f"/* {next(_numbers)} */"


class _SandboxSavepoint(NamedTuple):
    """What ROLLBACK TO returns to. SQLite also undoes the loading of rows, new tables and hooks."""

    predicates: Checkpoint
    made: int
    hooked: int
    definitions: _Definitions
    lost: str


class TransactionSandbox:
    """The sandbox of one transaction at a time. Its SQLite is always in a transaction, which is never committed."""

    def __init__(
        self,
        schema: Schema,
        encoding: str,
        statistics: Statistics | None = None,
        *,
        is_in_file: bool = False,
    ) -> None:
        self.is_in_file, self.statistics = is_in_file, statistics
        copy = empty_copy(encoding, cached_statements=200, is_in_file=is_in_file)
        self._parts = LazySchemaCopy(schema, copy, statistics)
        self._sandbox, self._sqlite = Sandbox(copy), copy.connection
        self._definitions = self._committed = _Definitions(schema)
        self._cursor = self._sqlite.cursor()  # for statements that do not run inside of others
        self._attempt: SandboxRun | None = None
        # So many tables were made, and prepared for writes, outside of a transaction.
        self._lasting_tables = self._lasting_hooks = 0
        self._lost = ""  # why it does not have the schema of the transaction
        self._incomplete: Stale = {}  # the tables of which this SQLite cannot read a definition
        self._savepoints: list[_SandboxSavepoint] = []
        self.cached_bytes = 0  # the memory of its compiled statements at the last `reset`
        self._cache_misses = 0
        self._define_functions()
        self.reset()

    def _define_functions(self) -> None:
        # With a strong reference, only the garbage collector could free a sandbox.
        own, define = weakref.proxy(self), self._sqlite.create_scalar_function
        known: Any = self._sqlite.execute(
            "SELECT name, narg FROM pragma_function_list WHERE builtin"
        )
        for name, count in known.fetchall():
            if name not in supported_sql.FUNCTIONS:  # it may be in a CHECK or a DEFAULT
                refuse = partial(TransactionSandbox._refuse, own, f"its table uses {name}()")
                define(name, refuse, max(count, -1), deterministic=True)
        plain = apsw.Connection(":memory:")
        for name in supported_sql.GUARDED_FUNCTIONS:
            define(
                name,
                partial(TransactionSandbox._on_guarded_call, own, plain, name),
                deterministic=True,
            )
        for name in supported_sql.CLOCK_KEYWORDS:
            define(name, partial(TransactionSandbox._on_guarded_call, own, plain, name), 0)
        define(constraint_hooks.NEED, partial(TransactionSandbox._on_hook, own))
        define(constraint_hooks.REFUSE, partial(TransactionSandbox._refuse, own))
        define(constraint_hooks.AUTOMATIC_KEY, partial(TransactionSandbox._on_automatic_key, own))
        define(constraint_hooks.NEW_ROWID, partial(TransactionSandbox._on_new_rowid, own))
        define(
            constraint_hooks.MAY_REPLACE,
            lambda *_: bool(own._attempt and own._attempt.plan.may_replace),
        )
        self._sqlite.set_progress_handler(
            partial(TransactionSandbox._on_tick, own), _INSTRUCTIONS_PER_TICK
        )

    def reset(self) -> None:
        """Forget all rows. The tables and their hooks stay for the next transaction."""
        if self._sqlite.in_transaction:
            self._cursor.execute("ROLLBACK")
        self._definitions, self._lost = self._committed, ""
        counts = len(self._parts.made), len(self._definitions.hooked)
        if counts != (self._lasting_tables, self._lasting_hooks):
            self._recreate(self._lasting_tables, self._lasting_hooks)
            self._lasting_tables, self._lasting_hooks = counts
        self._sandbox.loaded, self._savepoints = {}, []
        self._predicates = LoadedPredicates(self._sandbox, self._committed.schema, self._incomplete)
        self.enforce_foreign_keys(self._committed.schema.enforces_foreign_keys)
        self._cursor.execute("BEGIN")
        # Measuring walks through all statements, so it is skipped unless one is new.
        if (misses := self._sqlite.cache_stats()["misses"]) != self._cache_misses:
            self._cache_misses = misses
            self.cached_bytes = self._sqlite.status(apsw.SQLITE_DBSTATUS_STMT_USED)[0]

    def enforce_foreign_keys(self, is_on: bool) -> None:
        """Turn foreign keys on or off until the next `reset`."""
        self._sandbox.enforce_foreign_keys(is_on)

    # Tables are made when they are needed

    def _prepare(self, plan: SandboxPlan) -> None:
        """Make the tables of a statement, and the hooks of those that it writes. Raises NeedsServer."""
        self._parts.allow_reads(name for name, _ in plan.uses)
        self._parts.allow_writes(layout.name for layout in plan.written)
        self._mark_incomplete()
        for layout in plan.written:
            if layout.name not in self._definitions.hooked:
                self._add_hooks(layout)
        self._definitions.ready |= plan.uses

    def _mark_incomplete(self) -> None:
        if missing := self._sandbox.copy.missing:
            self._incomplete = dict.fromkeys(fold(each.table) for each in missing)
            self.mark_stale(self._incomplete)

    def _recreate(self, made: int, hooked: int) -> None:
        """Recreate what a rollback has removed: the tables after the first `made`, the hooks after `hooked`."""
        self._parts.recreate(made)
        for statements in [*self._definitions.hooked.values()][hooked:]:
            self._sqlite.execute(";".join(statements))

    # DDL

    def define(self, statement: Statement, *, is_accepted: bool) -> DdlEffect:
        """Run DDL. Raises NeedsServer unless it `is_accepted`: part of the transaction, whatever happens here."""
        try:
            self._parts.allow_ddl(statement.tree)
            self._mark_incomplete()
            if self._lost or not self._sandbox.copy.is_complete:
                raise NeedsServer(self._lost or "the client's SQLite cannot read all of the schema")
            self._use(self._definitions.schema)
            effect = run_ddl(self._sqlite, statement, self.whole_tables, is_accepted=is_accepted)
        except NeedsServer as reason:
            if not is_accepted:
                raise
            self._lost = self._lost or f"only the server can run earlier DDL ({reason})"
            return DdlEffect()
        self._predicates.follow_ddl(effect)
        return effect

    @property
    def whole_tables(self) -> frozenset[str]:
        """The tables that the transaction has made, and all of whose writes have run here."""
        return self._predicates.made.difference(self._predicates.stale)

    def describe(self) -> Schema:
        """Return the schema after the DDL so far. Raises NeedsServer."""
        if self._lost:
            raise NeedsServer(self._lost)
        if self._incomplete:
            raise NeedsServer("the client's SQLite cannot read all of the schema")
        self._use(self._definitions.schema)
        try:
            schema_texts = [self._sqlite.execute(query).get for query in SCHEMA_QUERIES]
        except apsw.Error as error:
            raise NeedsServer(str(error)) from None
        base = self._committed.schema
        kept = (name for name in base.objects if name not in self._parts.made)
        found = schema_from_rows(schema_texts, base, kept)
        views = {name: each for name, each in found.views.items() if name != PLACEHOLDER}
        objects = {name: each for name, each in found.objects.items() if name != PLACEHOLDER}
        tables = dict(found.tables)
        for name in STATISTICS_TABLES:  # the sandbox's own must not pass for the server's
            if name in base.objects:
                objects[name], tables[name] = base.objects[name], base.tables[name]
            elif name in objects:
                del objects[name], tables[name]
        return replace(found, tables=tables, views=views, objects=objects, tracked=base.tracked)

    def _use(self, schema: Schema) -> None:
        """Remove all hooks. The next ones are for this schema."""
        old = self._definitions
        for name, statements in old.hooked.items():
            self._sqlite.execute(";".join(constraint_hooks.removal(old.layouts[name], statements)))
        self._definitions = _Definitions(schema)

    # Statements

    def run(
        self,
        plan: SandboxPlan,
        rows: Sequence[Row],
        reserved: range,
        readings: ClockReadings,
        take_if_empty: Callable[[Predicate], bool] = lambda _: False,
    ) -> SandboxRun:
        """Run a statement once for each row of values: all or nothing. Raises NeedsServer.

        If `take_if_empty` says that the server has no rows for a missing predicate, that counts as loaded.
        """
        if self._lost:
            raise NeedsServer(self._lost)
        if plan.schema is not self._definitions.schema:
            self._use(plan.schema)
        if not plan.uses <= self._definitions.ready:
            self._prepare(plan)
        attempt = SandboxRun(plan, reserved, readings)
        for values in rows if plan.scans else ():
            self._predicates.look(attempt, plan.scans, values, attempt.read)
        if attempt.missing and plan.shows is _EXISTENCE and len(rows) == len(plan.scans) == 1:
            return attempt  # without its row, an UPDATE fires no hook
        if plan.target is not None and not attempt.refusal:
            # Even with missing rows: its hooks may ask for more.
            self._write(attempt, rows, take_if_empty)
        elif not (attempt.missing or attempt.refusal):
            self._execute(attempt, rows)
        # On too few rows, a statement may take a way that it will not take on all.
        if attempt.refusal and not attempt.missing:
            raise NeedsServer(attempt.refusal)
        return attempt

    def _write(
        self, attempt: SandboxRun, rows: Sequence[Row], take_if_empty: Callable[[Predicate], bool]
    ) -> None:
        sqlite, execute = self._sqlite, self._cursor.execute
        execute("SAVEPOINT attempt")
        sqlite.set_last_insert_rowid(_NO_ROWID)
        before = sqlite.total_changes()
        self._execute(attempt, rows)
        if not attempt.with_automatic_keys.isdisjoint(attempt.read):
            attempt.refusal = "a trigger reads rows whose keys the server makes"
        if attempt.missing and all(map(take_if_empty, attempt.missing)):
            # A second run would find the same rows.
            self._predicates.held.update(dict.fromkeys(attempt.missing))
            attempt.missing = {}
        if attempt.missing or attempt.refusal or attempt.error:
            execute("ROLLBACK TO attempt; RELEASE attempt")
            return
        execute("RELEASE attempt")
        # Only for a write that has succeeded does the commit find out whether its keys are still free.
        if attempt.free:
            self._predicates.held |= attempt.free
        attempt.total_changes = sqlite.total_changes() - before
        self._predicates.record_write(attempt)
        if (rowid := sqlite.last_insert_rowid()) != _NO_ROWID:
            target = attempt.plan.target
            attempt.has_implicit_rowid = bool(
                target and target.implicit_rowid and not attempt.shows_next_key
            )
            attempt.rowid = None if attempt.has_implicit_rowid else rowid
        if attempt.with_automatic_keys:
            self.mark_stale(dict.fromkeys(attempt.with_automatic_keys))
        if attempt.new_rowids:
            self._move_new_rows(attempt.new_rowids)

    def _execute(self, attempt: SandboxRun, rows: Sequence[Row]) -> None:
        plan = attempt.plan
        text = self._definitions.prefix + plan.text
        can_cache = len(text) <= _MAX_CACHED_LENGTH or len(rows) > 1
        self._attempt = attempt
        try:
            for values in rows:
                # An earlier run may have changed where they lead.
                if attempt.count and plan.has_links:
                    self._predicates.look(attempt, plan.scans, values, attempt.read)
                try:
                    if not plan.described:
                        plan.described.append(self._sandbox.describe(text, len(values)))
                    attempt.rows += self._cursor.execute(
                        text, values, can_cache=can_cache
                    ).fetchall()
                except apsw.ConstraintError as error:
                    # For the hooks, STRICT is checked early: also in a row that the server would skip.
                    if getattr(error, "extendedresult", 0) == apsw.SQLITE_CONSTRAINT_DATATYPE:
                        self._refuse(str(error))
                    attempt.error = attempt.error or error  # the other rows may miss predicates too
                attempt.changes = self._sqlite.changes()
                attempt.count += attempt.changes
                if plan.allows_one_row and attempt.changes > 1:
                    self._refuse("the effect of its triggers may depend on the order of rows")
        except STORAGE_ERRORS as error:
            raise SandboxStorageError(str(error)) from error
        except (apsw.Error, UnicodeDecodeError) as error:
            self._refuse(str(error))  # the server words all other errors
        finally:
            self._attempt = None
        if not self._sqlite.in_transaction:  # SQLite rolls all back if a write is interrupted
            raise SandboxLost(attempt.refusal)

    def _add_hooks(self, layout: TableLayout) -> None:
        if layout.name in self._incomplete:
            raise NeedsServer(f"the client's SQLite cannot read all definitions of {layout.name}")
        statements = self._definitions.hooks.triggers(layout)
        try:
            with self._sqlite:
                self._sqlite.execute(";".join(statements))
        except apsw.Error as error:
            raise NeedsServer(str(error)) from None
        self._definitions.hooked[layout.name] = statements

    def _move_new_rows(self, rowids: Iterable[tuple[str, int]]) -> None:
        """Give new rows implicit rowids that come after those of all rows on the server."""
        for name, rowid in rowids:
            layout = self._definitions.layouts[name]
            values = rowid, constraint_hooks.FIRST_NEW_ROWID + (1 << 61)
            if not layout.table.triggers:
                self._cursor.execute(layout.move, values)
                continue
            with self._sandbox.without_actions(layout.table, needs_parents=False):
                self._cursor.execute(layout.move, values)

    # What SQLite calls. There is no attempt while rows are loaded.

    def _on_hook(self, number: Any, *values: Any) -> None:
        if (attempt := self._attempt) is not None:
            scans, is_check = self._definitions.hooks.all[number]
            self._predicates.look(
                attempt, scans, values, attempt.checked if is_check else attempt.read
            )

    def _on_guarded_call(self, plain: apsw.Connection, function: str, *arguments: Any) -> Any:
        """Look at the values of a built-in function. It is hidden here, so another connection runs it."""
        result = _call(plain, function, arguments)
        if (attempt := self._attempt) is not None and supported_sql.reads_clock(
            function, arguments
        ):
            result = attempt.readings.setdefault((function, *arguments), result)
            if any(function in each.table.pure_functions for each in attempt.plan.written):
                self._refuse(f"{function}() may read the clock where SQLite does not allow it")
        if not supported_sql.is_supported_call(function, arguments, result):
            self._refuse(f"the server may have another result of {function}() for its values")
        return result

    def _refuse(self, reason: Any, *_: Any) -> None:
        if self._attempt is None:
            raise NeedsServer(reason)
        self._attempt.refusal = self._attempt.refusal or reason

    def _on_automatic_key(self, name: Any) -> None:
        """Handle an INSERT that leaves the key to SQLite.

        Allow it if the server will choose the same key, or if nothing uses the key, as in an audit table.
        """
        if (attempt := self._attempt) is None:
            return
        layout, target = self._definitions.layouts[name], attempt.plan.target
        is_new = name in self._predicates.made
        if (target and target.name == name) or (is_new and name not in self._predicates.stale):
            if not constraint_hooks.can_make_keys(layout, is_new=is_new):
                self._refuse(f"the server makes the keys of {name}")
            self._need_next_key(attempt, layout)
        elif any(each.fires_on("INSERT") for each in layout.table.triggers):
            self._refuse(f"the server makes the keys of {name}")
        else:
            attempt.with_automatic_keys |= {name}

    def _on_new_rowid(self, name: Any, rowid: Any) -> None:
        if (attempt := self._attempt) is None:
            return
        target = attempt.plan.target
        if name not in self._predicates.made:
            attempt.new_rowids.append((name, rowid))
        elif name not in self._predicates.stale or (target and target.name == name):
            self._need_next_key(attempt, self._definitions.layouts[name])

    def _need_next_key(self, attempt: SandboxRun, layout: TableLayout) -> None:
        """Ask for the rows with which SQLite makes the same rowid here as on the server."""
        name, target = layout.name, attempt.plan.target
        attempt.read.add(name)
        attempt.shows_next_key |= bool(target and target.name == name)
        self._predicates.look_for_next_key(attempt, layout)

    def _on_tick(self) -> bool:
        if self._attempt is None:
            return False
        self._attempt.ticks += 1
        if self._attempt.ticks <= _MAX_TICKS:
            return False
        self._refuse("it takes long")
        return True

    # Predicates

    def load(self, predicate: Predicate, rows: Sequence[Row]) -> bool:
        """Store some more of the server's rows of a predicate, and return whether that was all.

        Raises SandboxLost if they do not fit those that are here.
        """
        if predicate.table not in self._parts.readable:
            self._parts.allow_reads([predicate.table])
            self._mark_incomplete()
        return self._predicates.load(
            predicate, rows, self._definitions.schema.tables.get(predicate.table)
        )

    def load_keys(self, found: Mapping[Predicate, Sequence[Row]]) -> None:
        """Load up to 1,000 predicates at once. They differ only in their values, and have at most one row each."""
        self.load(next(iter(found)), [row for rows in found.values() for row in rows])
        self._predicates.held.update(dict.fromkeys(found))

    def mark_stale(self, tables: Stale) -> None:
        """Record that a write which did not run here has changed these tables."""
        self._predicates.mark_stale(tables)

    # Savepoints, by their depth from 0

    def savepoint(self) -> None:
        """Set a savepoint."""
        self._sqlite.execute(f"SAVEPOINT s{len(self._savepoints)}")
        made, hooked = len(self._parts.made), len(self._definitions.hooked)
        self._savepoints.append(
            _SandboxSavepoint(
                self._predicates.checkpoint(), made, hooked, self._definitions, self._lost
            )
        )

    def release(self, depth: int) -> None:
        """Remove a savepoint and those after it."""
        self._sqlite.execute(f"RELEASE s{depth}")
        del self._savepoints[depth:]

    def rollback_to(self, depth: int) -> None:
        """Undo all after a savepoint, which stays."""
        self._sqlite.execute(f"ROLLBACK TO s{depth}")
        del self._savepoints[depth + 1 :]
        predicates, made, hooked, self._definitions, self._lost = self._savepoints[depth]
        self._predicates.restore(predicates)
        self._recreate(made, hooked)
        self._mark_incomplete()


def _call(sqlite: apsw.Connection, function: str, arguments: Row) -> Any:
    marks = ",".join("?" * len(arguments))
    return sqlite.execute(f'SELECT "{function}"({marks})', tuple(arguments)).get
