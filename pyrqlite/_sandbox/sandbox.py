"""A private SQLite with the server's schema and a part of its rows. It sends nothing.

Its invariant: for each cover that it holds, it has exactly the rows that the server would have after the
transaction's writes. A statement that looks only at such covers has the server's result.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from math import prod
from typing import Any, NamedTuple

import apsw

from pyrqlite._plan import alike
from pyrqlite._plan.covers import Cover, Layout, NeedsServer, Row, SandboxLost
from pyrqlite._plan.row_keys import LARGEST_KEY, SEQUENCES
from pyrqlite._plan.sandbox_plan import Shows, WorkspacePlan, layouts_of
from pyrqlite._plan.scans import Link, Scan
from pyrqlite._plan.schema_copy import copy_schema
from pyrqlite._sandbox import hooks
from pyrqlite._sandbox.ddl import Effect, run_ddl
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import SCHEMA_QUERIES, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite.types import Value

# A scan by more values takes the whole table.
_MOST_COVERS = 2000
# A longer statement is the server's work: it would hold up the event loop, and no timeout would end it.
_MOST_TICKS, _INSTRUCTIONS_PER_TICK = 50, 100_000
_ROWS_AT_ONCE = 1000  # that are loaded
_NO_ROWID = -(2**63)
_numbers = itertools.count()

# The results of calls that read the clock, by function and arguments. Each run of a statement gets the same ones.
ClockReadings = dict[tuple[Value, ...], Value]


@dataclass(slots=True)
class Attempt:
    """One run of a statement. If covers are `missing`, it was undone, and the other fields mean nothing."""

    plan: WorkspacePlan
    reserved: range  # keys of its target that no row has
    readings: ClockReadings
    missing: dict[Cover, None] = field(default_factory=dict)  # an ordered set
    # The covers of the reserved keys that it has met.
    free: dict[tuple[object, ...], None] = field(default_factory=dict)
    columns: list[tuple[str, str]] = field(default_factory=list)  # names and declared types
    rows: list[tuple[Any, ...]] = field(default_factory=list)
    count: int = 0  # of changed rows, in all runs
    changes: int = 0  # the same, in the last run
    total_changes: int = 0  # with those of triggers and foreign keys
    rowid: int | None = None  # of the last row that it has inserted, if that is a column
    has_implicit_rowid: bool = False  # if it is not: the commit makes it
    error: apsw.ConstraintError | None = None
    # Tables whose rows may be in what it shows or writes.
    read: set[str] = field(default_factory=set)
    checked: set[str] = field(default_factory=set)  # tables that could only make it fail
    refusal: str = ""  # why the server has to run it
    with_automatic_keys: set[str] = field(default_factory=set)  # tables in which SQLite made a key
    # Implicit ones, with their tables.
    new_rowids: list[tuple[str, int]] = field(default_factory=list)
    ticks: int = 0
    shows_next_key: bool = False  # a new rowid of its target follows from the other rows

    @property
    def told(self) -> Sequence[tuple[Any, ...]]:
        """All that the program learns, in the form of rows."""
        if self.error is not None:
            return [(str(self.error),)]
        if self.plan.target is None:
            return self.rows
        total = self.total_changes if self.plan.counts_all else None
        return [(self.count, self.changes, total, self.rowid, self.has_implicit_rowid), *self.rows]


class _Definitions:
    """The schema of a sandbox between two DDL statements, and the hooks that it has for it."""

    def __init__(self, schema: Schema) -> None:
        self.schema, self.layouts = schema, layouts_of(schema)
        self.hooks = hooks.Hooks(schema, self.layouts.__getitem__)
        # The tables that are prepared for writes, in order, with the DDL for it.
        self.hooked: dict[str, list[str]] = {}
        # Before each statement. After DDL, one from apsw's cache would describe its old columns.
        self.prefix = f"/* {next(_numbers)} */"


class _Savepoint(NamedTuple):
    """What ROLLBACK TO returns to. SQLite also undoes the loading of rows, and the hooks."""

    held: int
    loaded: int
    hooked: int
    stale: Mapping[str, frozenset[str] | None]
    definitions: _Definitions
    made: frozenset[str]
    lost: str


class Sandbox:
    """The SQLite of one transaction at a time. It is always inside a transaction, which is never committed."""

    def __init__(self, schema: Schema, encoding: str) -> None:
        copy = copy_schema(schema, encoding, cached_statements=200)
        self._sqlite = copy.connection
        self._enforces_foreign_keys = schema.enforces_foreign_keys
        self._definitions = self._committed = _Definitions(schema)
        self._attempt: Attempt | None = None
        # These dicts keep their order, so that a savepoint is a length.
        self._held: dict[tuple[object, ...], None] = {}  # covers
        self._loaded: dict[
            tuple[Value, ...], None
        ] = {}  # a row is loaded once: it may have been deleted since
        self._lasting_hooks = 0  # so many tables were prepared outside of a transaction
        self._progress: dict[Cover, int] = {}  # the loaded rows of covers that are here in part
        self._last_keys: dict[
            str, Any
        ] = {}  # the server's largest key of a table; None without rows
        # The tables that the transaction has made. Nobody else can write to them, so they need no covers.
        self._made: frozenset[str] = frozenset()
        self._lost = ""  # why it does not have the schema of the transaction
        self._is_complete = copy.is_complete
        # The columns of the covers of each table, to find a wider one.
        self._shapes: dict[str, set[tuple[str, ...]]] = {}
        # Tables that only the server has written, with the columns that it has set; None for new rows.
        self._stale: Mapping[str, frozenset[str] | None] = {}
        self._incomplete = dict.fromkeys(fold(each.table) for each in copy.missing)
        self._savepoints: list[_Savepoint] = []
        self._define_functions()
        self.reset()

    def _define_functions(self) -> None:
        # With a strong reference, only the garbage collector could free a sandbox.
        own, define = weakref.proxy(self), self._sqlite.create_scalar_function
        known: Any = self._sqlite.execute(
            "SELECT name, narg FROM pragma_function_list WHERE builtin"
        )
        for name, count in known.fetchall():
            if name not in alike.FUNCTIONS:  # it may be in a CHECK or a DEFAULT
                refuse = partial(Sandbox._refuse, own, f"its table uses {name}()")
                define(name, refuse, max(count, -1), deterministic=True)
        plain = apsw.Connection(":memory:")
        for name in alike.GUARDED_FUNCTIONS:
            define(name, partial(Sandbox._on_guarded_call, own, plain, name), deterministic=True)
        for name in alike.CLOCK_KEYWORDS:
            define(name, partial(Sandbox._on_guarded_call, own, plain, name), 0)
        define(hooks.NEED, partial(Sandbox._on_hook, own))
        define(hooks.REFUSE, partial(Sandbox._refuse, own))
        define(hooks.AUTOMATIC_KEY, partial(Sandbox._on_automatic_key, own))
        define(hooks.NEW_ROWID, partial(Sandbox._on_new_rowid, own))
        define(hooks.MAY_REPLACE, lambda *_: bool(own._attempt and own._attempt.plan.may_replace))
        self._sqlite.set_progress_handler(partial(Sandbox._on_tick, own), _INSTRUCTIONS_PER_TICK)

    def reset(self) -> None:
        """Forget all rows. The hooks stay for the next transaction."""
        if self._sqlite.in_transaction:
            self._sqlite.execute("ROLLBACK")
        self._definitions, self._made, self._lost = self._committed, frozenset(), ""
        self._progress, self._last_keys = {}, {}
        for statements in [*self._definitions.hooked.values()][self._lasting_hooks :]:
            self._sqlite.execute(";".join(statements))
        self._lasting_hooks = len(self._definitions.hooked)
        self._held, self._loaded, self._shapes, self._savepoints = {}, {}, {}, []
        self._stale = self._incomplete
        self.enforce_foreign_keys(self._committed.schema.enforces_foreign_keys)
        self._sqlite.execute("BEGIN")

    def enforce_foreign_keys(self, is_on: bool) -> None:
        """Turn foreign keys on or off until the next `reset`."""
        self._enforces_foreign_keys = is_on
        self._sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, int(is_on))

    # DDL

    def define(self, statement: Statement, *, is_accepted: bool) -> Effect:
        """Run DDL. Raises NeedsServer unless it `is_accepted`: part of the transaction, whatever happens here."""
        try:
            if self._lost or not self._is_complete:
                raise NeedsServer(self._lost or "the client's SQLite cannot read all of the schema")
            self._use(self._definitions.schema)
            effect = run_ddl(self._sqlite, statement, self.whole_tables, is_accepted=is_accepted)
        except NeedsServer as reason:
            if not is_accepted:
                raise
            self._lost = self._lost or f"only the server can run earlier DDL ({reason})"
            return Effect()
        self._made = self._made - effect.stale | effect.made
        self._stale = {name: each for name, each in self._stale.items() if name not in effect.made}
        self.mark_stale(dict.fromkeys(effect.stale))
        return effect

    @property
    def whole_tables(self) -> frozenset[str]:
        """The tables that the transaction has made, and all of whose writes have run here."""
        return self._made.difference(self._stale)

    def describe(self) -> list[str]:
        """Return the answers to SCHEMA_QUERIES. Raises NeedsServer."""
        if self._lost:
            raise NeedsServer(self._lost)
        self._use(self._definitions.schema)
        try:
            return [self._sqlite.execute(query).get for query in SCHEMA_QUERIES]
        except apsw.Error as error:
            raise NeedsServer(str(error)) from None

    def _use(self, schema: Schema) -> None:
        """Remove all hooks. The next ones are for this schema."""
        old = self._definitions
        for name, statements in old.hooked.items():
            self._sqlite.execute(";".join(hooks.removal(old.layouts[name], statements)))
        self._definitions = _Definitions(schema)

    # Statements

    def run(
        self, plan: WorkspacePlan, rows: Sequence[Row], reserved: range, readings: ClockReadings
    ) -> Attempt:
        """Run a statement once for each row of values: all or nothing. Raises NeedsServer."""
        if self._lost:
            raise NeedsServer(self._lost)
        if plan.schema is not self._definitions.schema:
            self._use(plan.schema)
        for layout in plan.written:
            if layout.name not in self._definitions.hooked:
                self._add_hooks(layout)
        attempt = Attempt(plan, reserved, readings)
        for values in rows if plan.scans else ():
            self._look(attempt, plan.scans, values, attempt.read)
        if attempt.missing and plan.shows is Shows.EXISTENCE and len(rows) == len(plan.scans) == 1:
            return attempt  # without its row, an UPDATE fires no hook
        if plan.target is not None and not attempt.refusal:
            self._write(attempt, rows)  # even with missing rows: its hooks may ask for more
        elif not (attempt.missing or attempt.refusal):
            self._execute(attempt, rows)
        # On too few rows, a statement may take a way that it will not take on all.
        if attempt.refusal and not attempt.missing:
            raise NeedsServer(attempt.refusal)
        return attempt

    def _write(self, attempt: Attempt, rows: Sequence[Row]) -> None:
        sqlite = self._sqlite
        sqlite.execute("SAVEPOINT attempt")
        sqlite.set_last_insert_rowid(_NO_ROWID)
        before = sqlite.total_changes()
        self._execute(attempt, rows)
        if not attempt.with_automatic_keys.isdisjoint(attempt.read):
            attempt.refusal = "a trigger reads rows whose keys the server makes"
        if attempt.missing or attempt.refusal or attempt.error:
            sqlite.execute("ROLLBACK TO attempt; RELEASE attempt")
            return
        sqlite.execute("RELEASE attempt")
        # Only for a write that has succeeded does the commit find out whether its keys are still free.
        self._held |= attempt.free
        attempt.total_changes = sqlite.total_changes() - before
        if (rowid := sqlite.last_insert_rowid()) != _NO_ROWID:
            target = attempt.plan.target
            attempt.has_implicit_rowid = bool(
                target and target.implicit_rowid and not attempt.shows_next_key
            )
            attempt.rowid = None if attempt.has_implicit_rowid else rowid
        if attempt.with_automatic_keys:
            self.mark_stale(dict.fromkeys(attempt.with_automatic_keys))
        self._move_new_rows(attempt.new_rowids)

    def _execute(self, attempt: Attempt, rows: Sequence[Row]) -> None:
        cursor, plan = self._sqlite.cursor(), attempt.plan
        text = self._definitions.prefix + plan.text
        if len(rows) == 1:
            cursor.exec_trace = partial(_describe, attempt)
        self._attempt = attempt
        try:
            for values in rows:
                # An earlier run may have changed where they lead.
                if attempt.count and plan.has_links:
                    self._look(attempt, plan.scans, values, attempt.read)
                try:
                    attempt.rows += cursor.execute(text, tuple(values))
                except apsw.ConstraintError as error:
                    # For the hooks, STRICT is checked early: also in a row that the server would skip.
                    if getattr(error, "extendedresult", 0) == apsw.SQLITE_CONSTRAINT_DATATYPE:
                        self._refuse(str(error))
                    attempt.error = attempt.error or error  # the other rows may miss covers too
                attempt.changes = self._sqlite.changes()
                attempt.count += attempt.changes
                if plan.allows_one_row and attempt.changes > 1:
                    self._refuse("the effect of its triggers may depend on the order of rows")
        except (apsw.Error, UnicodeDecodeError) as error:
            self._refuse(str(error))  # the server words all other errors
        finally:
            self._attempt = None
        if not self._sqlite.in_transaction:  # SQLite rolls all back if a write is interrupted
            raise SandboxLost(attempt.refusal)

    def _add_hooks(self, layout: Layout) -> None:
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
            column = layout.implicit_rowid
            with self._without_actions(layout, needs_parents=False):
                self._sqlite.execute(
                    f"UPDATE {quote_name(name)} SET {column} = ?1 + ?2 WHERE {column} = ?1",
                    (rowid, hooks.FIRST_NEW_ROWID + (1 << 61)),
                )

    # What SQLite calls. There is no attempt while rows are loaded.

    def _on_hook(self, number: Any, *values: Any) -> None:
        if (attempt := self._attempt) is not None:
            scans, is_check = self._definitions.hooks.all[number]
            self._look(attempt, scans, values, attempt.checked if is_check else attempt.read)

    def _on_guarded_call(self, plain: apsw.Connection, function: str, *arguments: Any) -> Any:
        """Look at the values of a built-in function. It is hidden here, so another connection runs it."""
        result = _call(plain, function, arguments)
        if (attempt := self._attempt) is not None and alike.reads_clock(function, arguments):
            result = attempt.readings.setdefault((function, *arguments), result)
        if not alike.is_call_alike(function, arguments, result):
            self._refuse(f"the server may have another result of {function}() for its values")
        return result

    def _refuse(self, reason: Any, *_: Any) -> None:
        if self._attempt is None:
            raise NeedsServer(reason)
        self._attempt.refusal = self._attempt.refusal or reason

    def _on_automatic_key(self, name: Any) -> None:
        """Allow it where the server will make the same key, or where that goes nowhere, as in an audit table."""
        if (attempt := self._attempt) is None:
            return
        layout, target = self._definitions.layouts[name], attempt.plan.target
        if (target and target.name == name) or (name in self._made and name not in self._stale):
            if not hooks.can_make_keys(layout, is_new=name in self._made):
                self._refuse(f"the server makes the keys of {name}")
            self._need_next_key(attempt, layout)
        elif any(each.fires_on("INSERT") for each in layout.table.triggers):
            self._refuse(f"the server makes the keys of {name}")
        else:
            attempt.with_automatic_keys.add(name)

    def _on_new_rowid(self, name: Any, rowid: Any) -> None:
        if (attempt := self._attempt) is None:
            return
        target = attempt.plan.target
        if name not in self._made:
            attempt.new_rowids.append((name, rowid))
        elif name not in self._stale or (target and target.name == name):
            self._need_next_key(attempt, self._definitions.layouts[name])

    def _need_next_key(self, attempt: Attempt, layout: Layout) -> None:
        """Ask for the rows with which SQLite makes the same rowid here as on the server."""
        name, target = layout.name, attempt.plan.target
        attempt.read.add(name)
        attempt.shows_next_key |= bool(target and target.name == name)
        key = quote_name(layout.implicit_rowid or layout.keys[0][0])
        largest = self._sqlite.execute(f"SELECT max({key}) FROM {quote_name(name)}").get
        if name in self._stale or SEQUENCES in self._stale or (largest or 0) >= LARGEST_KEY:
            self._refuse(f"only the server knows the next key of {name}")
        elif name in self._made or Cover(name) in self._held:
            return
        elif layout.last_row not in self._held:
            attempt.missing[layout.last_row] = None
        elif (last := self._last_keys[name]) is not None and (largest is None or largest < last):
            attempt.missing[Cover(name)] = None  # the last row is deleted

    def _on_tick(self) -> bool:
        if self._attempt is None:
            return False
        self._attempt.ticks += 1
        if self._attempt.ticks <= _MOST_TICKS:
            return False
        self._refuse("it takes long")
        return True

    # Covers

    def _look(self, attempt: Attempt, scans: Sequence[Scan], values: Row, tables: set[str]) -> None:
        """Note in the attempt which covers of these scans are missing, and add their tables to `tables`."""
        found: dict[Scan, list[Cover]] = {}
        try:
            for scan in scans:
                tables.add(scan.layout.name)
                covers = found[scan] = self._covers(scan, values, found)
                missing = [cover for cover in covers if not self._holds(attempt, cover)]
                if missing and scan.condition and not self._added_columns(scan.layout):
                    given = tuple([each.value(values) for each in scan.arguments])
                    cover = Cover(
                        scan.layout.name, (), given, scan.condition, tuple(map(type, given))
                    )
                    missing = [] if self._holds(attempt, cover) else [cover]
                attempt.missing.update(dict.fromkeys(missing))
        except (NeedsServer, apsw.Error, UnicodeDecodeError) as reason:
            attempt.refusal = attempt.refusal or str(reason)

    def _covers(self, scan: Scan, values: Row, earlier: Mapping[Scan, list[Cover]]) -> list[Cover]:
        added = self._added_columns(scan.layout)
        if scan.is_by_key and not added and (cover := scan.only_cover(values)):
            return [cover]
        columns, choices = tuple(sorted(scan.terms.keys() - added)), []
        for name in columns:
            term = scan.terms[name]
            if isinstance(term, Link):
                found = [*self._values_in(earlier[term.scan], term.column)]
            else:
                found = [operand.value(values) for operand in term]
            if float in map(type, found) and scan.layout.is_text(name):
                raise NeedsServer("it compares a text with a REAL")  # '1.0' is not '1'
            choices.append([value for value in dict.fromkeys(found) if value is not None])
        if prod(map(len, choices)) > _MOST_COVERS:
            return [Cover(scan.layout.name)]
        return [Cover(scan.layout.name, columns, each) for each in itertools.product(*choices)]

    def _added_columns(self, layout: Layout) -> list[str]:
        """Return the columns that the server does not have yet. No fetch can name them."""
        if self._definitions is self._committed:
            return []
        old = self._committed.schema.tables.get(layout.name, layout.table)
        return [fold(column.name) for column in layout.table.columns[len(old.columns) :]]

    def _values_in(self, covers: Iterable[Cover], column: str) -> Iterator[Value]:
        for cover in covers:
            query = f"SELECT {quote_name(column)} FROM {cover.source}"
            yield from [value for (value,) in self._sqlite.execute(query, cover.values)]

    def _holds(self, attempt: Attempt, cover: Cover) -> bool:
        if attempt.reserved and _is_reserved(attempt, cover):
            if cover.table in self._stale and [*self._values_in([cover], cover.columns[0])]:
                raise NeedsServer("only the server has deleted the row that had its key")
            attempt.free[cover] = None
            return True
        if cover.table in self._stale:
            self._check_unchanged(cover)
        return (
            cover in self._held
            or cover.table in self._made
            or any(
                cover.reduced_to(columns) in self._held
                for columns in self._shapes.get(cover.table, ())
                if columns != cover.columns
            )
        )

    def _check_unchanged(self, cover: Cover) -> None:
        """Of a stale table only this is known: no row has entered an empty cover, unless its columns were set."""
        changed = self._stale[cover.table]
        if (
            changed is None
            or not cover.columns
            or not {*self._definitions.layouts[cover.table].columns} - changed >= {*cover.columns}
            or [*self._values_in([cover], cover.columns[0])]
        ):
            raise NeedsServer(
                f"only the server knows what an earlier write has done to {cover.table}"
            )

    def mark_stale(self, tables: Mapping[str, frozenset[str] | None]) -> None:
        """Note a write that did not run here: for each table the columns that it may set; None for new rows."""
        stale = dict(self._stale)  # savepoints keep the old one
        for name, columns in tables.items():
            before = stale.get(name, frozenset())
            stale[name] = None if before is None or columns is None else before | columns
        self._stale = stale

    def load(self, cover: Cover, rows: Sequence[Row]) -> bool:
        """Store some more of the server's rows of a cover, and return whether that was all.

        Raises SandboxLost if they do not fit those that are here.
        """
        layout, start = self._committed.layouts[cover.table], self._progress.pop(cover, 0)
        self._insert(
            layout, rows[start : start + _ROWS_AT_ONCE], is_whole=cover == Cover(cover.table)
        )
        if start + _ROWS_AT_ONCE < len(rows):
            self._progress[cover] = start + _ROWS_AT_ONCE
            return False
        self._held[cover] = None
        if not cover.condition:
            self._shapes.setdefault(cover.table, set()).add(cover.columns)
        elif layout.table.rowid_column and cover == layout.last_row:
            self._last_keys[cover.table] = max(map(layout.identity, rows))[1] if rows else None
        return True

    def _insert(self, layout: Layout, rows: Iterable[Row], *, is_whole: bool) -> None:
        table, new = layout.name, []
        for row in rows:
            if (identity := layout.identity(row)) not in self._loaded:
                self._loaded[identity] = None
                if not is_whole:  # a whole table covers all keys
                    # Plain tuples: the garbage collector would visit named ones again and again.
                    self._held.update({(*cover,): None for cover in layout.covers_of(row)})
                new.append(tuple(row))
        if not new:
            return
        try:
            current = self._definitions.layouts[table]
            is_small = len(new) == 1 and not current.table.triggers
            with self._keys_deferred(current) if is_small else self._without_actions(current):
                self._sqlite.executemany(layout.insert, new)
        except (apsw.Error, NeedsServer) as error:
            raise SandboxLost(f"the rows of {table} cannot be copied: {error}") from None

    def _needs_parents(self, layout: Layout) -> bool:
        keys = layout.table.foreign_keys
        return self._enforces_foreign_keys and not all(key.is_deferred for key in keys)

    @contextmanager
    def _keys_deferred(self, layout: Layout) -> Iterator[None]:
        """Accept a row without its parents, and keep the compiled statements.

        The PRAGMA takes effect when it is compiled. With EXPLAIN it does not run, which would drop them.
        """
        if not self._needs_parents(layout):
            yield
            return
        try:
            self._sqlite.execute("EXPLAIN PRAGMA defer_foreign_keys = 1", can_cache=False).close()
            yield
        finally:
            self._sqlite.execute("EXPLAIN PRAGMA defer_foreign_keys = 0", can_cache=False).close()

    @contextmanager
    def _without_actions(self, layout: Layout, *, needs_parents: bool = True) -> Iterator[None]:
        """Turn off the table's triggers and foreign keys. SQLite then has to compile all statements again."""
        options = []
        if needs_parents and self._needs_parents(layout):
            options.append(apsw.SQLITE_DBCONFIG_ENABLE_FKEY)
        if options or layout.table.triggers:  # hooks do no harm, but take long to compile
            options.append(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER)
        try:
            for option in options:
                self._sqlite.config(option, 0)
            yield
        finally:
            for option in options:
                self._sqlite.config(option, 1)

    # Savepoints, by their depth from 0

    def savepoint(self) -> None:
        """Set a savepoint."""
        self._sqlite.execute(f"SAVEPOINT s{len(self._savepoints)}")
        self._savepoints.append(
            _Savepoint(
                len(self._held),
                len(self._loaded),
                len(self._definitions.hooked),
                self._stale,
                self._definitions,
                self._made,
                self._lost,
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
        held, loaded, hooked, self._stale, self._definitions, self._made, self._lost = (
            self._savepoints[depth]
        )
        self._progress = {}
        _truncate(self._held, held)
        _truncate(self._loaded, loaded)
        for statements in [*self._definitions.hooked.values()][hooked:]:
            self._sqlite.execute(";".join(statements))


def _call(sqlite: apsw.Connection, function: str, arguments: Row) -> Any:
    marks = ",".join("?" * len(arguments))
    return sqlite.execute(f'SELECT "{function}"({marks})', tuple(arguments)).get


def _is_reserved(attempt: Attempt, cover: Cover) -> bool:
    target = attempt.plan.target
    assert target is not None
    is_of_key = (cover.table, cover.columns) == (target.name, target.keys[0])
    return is_of_key and type(cover.values[0]) is int and cover.values[0] in attempt.reserved


def _describe(attempt: Attempt, cursor: apsw.Cursor, *_: Any) -> bool:
    """Note the columns before the statement runs: without a row, apsw would not tell them afterwards."""
    attempt.columns = [
        (name, (declared or "").lower()) for name, declared in cursor.get_description()
    ]
    return True


def _truncate(entries: dict[Any, None], length: int) -> None:
    while len(entries) > length:
        entries.popitem()
