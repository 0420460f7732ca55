"""Track which predicates (sets of rows, such as `owner = 7`) a sandbox has loaded, and which a statement lacks.

The sandbox is a private SQLite with some of the server's rows. Without this record, a row that was never fetched
would look like one that does not exist.

| rule | without it |
|---|---|
| a predicate is held only when all its rows are loaded | a statement would run on too few rows |
| a predicate is also held if one on fewer columns includes it | the same rows would be fetched again |
| a table that only the server has written is stale | a statement would not see that write |
| ROLLBACK TO forgets what was loaded after the savepoint | rows that SQLite has removed would count as loaded |
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import prod
from typing import Any, NamedTuple

import apsw

from pyrqlite._plan.binding.column_values import Operand
from pyrqlite._plan.conflicts.predicate import (
    Predicate,
    Row,
    TableLayout,
    layouts_of,
    make_predicate,
    reduction,
)
from pyrqlite._plan.conflicts.predicate_ranges import MAX_KEYS
from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.keys.key_injection import MAX_KEY, SEQUENCES
from pyrqlite._plan.sandboxing.first_rows import Prefix
from pyrqlite._plan.sandboxing.scans import Link, Scan
from pyrqlite._sandbox.ddl_effects import DdlEffect
from pyrqlite._sandbox.run_result import SandboxRun
from pyrqlite._sandbox.sandbox import Sandbox, truncate
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema, Table
from pyrqlite.types import Value

# A scan by more values takes the whole table.
_MAX_PREDICATES = 2000
_MIN_FIRST_ROWS = 15  # by doubling, it comes close to the limit of a fetch
_ROWS_PER_BATCH = 1000  # that are loaded

# Tables that only the server has written, with the columns that it may have set; None for new rows.
Stale = Mapping[str, frozenset[str] | None]


class Checkpoint(NamedTuple):
    """The predicates at a savepoint. The numbers are lengths."""

    held: int
    loaded: int
    stale: Stale
    made: frozenset[str]


class LoadedPredicates:
    """The predicates of one transaction in a sandbox. `schema` is that of the server."""

    def __init__(self, sandbox: Sandbox, schema: Schema, stale: Stale) -> None:
        self._sandbox, self._schema, self._layouts = sandbox, schema, layouts_of(schema)
        self.stale = stale
        # The tables that the transaction has made. Nobody else can write to them, so they need no predicates.
        self.made: frozenset[str] = frozenset()
        self.held: dict[tuple[object, ...], None] = {}  # an ordered set of predicates
        # The columns of the predicates of each table, to find a wider one.
        self._shapes: defaultdict[str, set[tuple[str, ...]]] = defaultdict(set)
        # How many rows are loaded of each predicate that is here only in part.
        self._progress: dict[Predicate, int] = {}
        # The server's largest key of a table; None without rows.
        self._last_keys: dict[str, Any] = {}
        # At most so many of the server's rows of each table are updated or deleted here.
        self._changed: dict[str, int] = {}

    def load(self, predicate: Predicate, rows: Sequence[Row], table: Table | None) -> bool:
        """Store the next batch of a predicate's rows, and return whether it was the last. Raises SandboxLost."""
        name, columns, _, condition, _ = predicate
        layout, held, start = self._layouts[name], self.held, self._progress.pop(predicate, 0)
        stop = start + _ROWS_PER_BATCH
        new = self._sandbox.load(layout, rows[start:stop], table)
        if columns or condition:  # a whole table includes all keys
            for row in new:
                for key, pick in layout.key_pickers:
                    # A plain tuple: the garbage collector would visit a named one again and again.
                    held[name, key, pick(row), "", ()] = None
        if stop < len(rows):
            self._progress[predicate] = stop
            return False
        held[predicate] = None
        if not condition:
            self._shapes[name].add(columns)
        elif layout.table.rowid_column and predicate == layout.last_row:
            self._last_keys[name] = max(map(layout.identity, rows))[1] if rows else None
        return True

    def look(
        self, attempt: SandboxRun, scans: Sequence[Scan], values: Row, tables: set[str]
    ) -> None:
        """Add the missing predicates of these scans to the attempt, and their tables to `tables`."""
        found: dict[Scan, list[Predicate]] = {}
        for scan in scans:
            layout, given = scan.layout, tuple(scan.pick(values))
            tables.add(name := layout.name)
            predicate = name, scan.columns, given, "", ()
            is_plain = not (scan.has_text and float in map(type, given))
            if is_plain and predicate in self.held and name not in self.stale:
                continue
            is_plain &= None not in given and layout is self._layouts.get(name)
            try:
                if not (is_plain and given) or scan.condition or scan.first:
                    found[scan] = self._predicates(scan, values, found)
                    self._look_for_all(attempt, scan, values, found[scan])
                elif not self._holds(attempt, layout, named := make_predicate(predicate)):
                    attempt.missing[named] = None
            except (NeedsServer, apsw.Error, UnicodeDecodeError) as reason:
                attempt.refusal = attempt.refusal or str(reason)
                return

    def _look_for_all(
        self, attempt: SandboxRun, scan: Scan, values: Row, predicates: list[Predicate]
    ) -> None:
        """Add the missing predicates of one scan to the attempt.

        This is the general case of `look`: any number of predicates, a condition, or a table changed by DDL.
        """
        layout = scan.layout
        missing = [
            predicate for predicate in predicates if not self._holds(attempt, layout, predicate)
        ]
        if missing and (narrow := self._narrowed(scan, values)):
            predicates = [narrow]
            missing = [] if self._holds(attempt, layout, narrow) else predicates
        # Of a stale table, only a set that is certainly empty is of use.
        if (
            missing
            and layout.name not in self.stale
            and (prefix := self._prefix(scan, values, predicates))
        ):
            missing = [] if prefix in self.held else [prefix]
        attempt.missing.update(dict.fromkeys(missing))

    def _narrowed(self, scan: Scan, values: Row) -> Predicate | None:
        """Return the predicate for the condition of a scan, if the server can apply one."""
        if not scan.condition or self._added_columns(scan.layout):
            return None
        return _with_condition(scan, scan.condition, scan.arguments, values)

    def _first_rows(self, scan: Scan, values: Row, length: int = 0) -> Prefix | None:
        """Return the predicate for the rows after which a scan stops, or `length` rows; None if it needs all."""
        first = scan.first
        if (
            not first
            or (needed := first.needed(values)) is None
            or self._added_columns(scan.layout)
        ):
            return None
        table = scan.layout.table
        if self._schema.tables.get(scan.layout.name, table).indexes and not table.indexes:
            return (
                None  # the server may choose the rows by an index that the transaction has dropped
            )
        length = max(length, needed, 1)
        prefix = Prefix(*_with_condition(scan, first.condition(length), first.arguments, values))
        prefix.length = length
        return prefix

    def _prefix(self, scan: Scan, values: Row, predicates: Sequence[Predicate]) -> Prefix | None:
        """Return the server's first rows of these predicates, if they are enough for a scan."""
        # For too many values, the only predicate is the whole table, which has other rows too.
        is_exact = len(predicates) == 1 and (
            scan.condition or (scan.has_only_terms and predicates[0].columns == scan.columns)
        )
        if not scan.first or not (is_exact or scan.is_followed):
            return None
        needed = (scan.first.needed(values) or 0) + self._changed.get(scan.layout.name, 0)
        has_ranges = (
            not scan.is_followed and scan.layout.shape(predicates[0].columns).partition_entries
        )
        length = MAX_KEYS + 1 if has_ranges else _MIN_FIRST_ROWS
        while (
            length < needed
        ):  # so a loop over pages, or one that takes from a queue, seldom fetches
            length *= 2
        if prefix := self._first_rows(scan, values, length):
            prefix.whole = predicates[0] if is_exact else None
        return prefix

    def record_write(self, attempt: SandboxRun) -> None:
        """Count the rows that a write may have changed."""
        plan = attempt.plan
        for layout in () if plan.only_inserts else plan.written:
            # SQLite does not count the rows that REPLACE deletes: one for each unique index, and for the rowid.
            each = 2 + len(layout.table.unique_indexes) if plan.may_replace else 1
            self._changed[layout.name] = (
                self._changed.get(layout.name, 0) + each * attempt.total_changes
            )

    def _predicates(
        self, scan: Scan, values: Row, earlier: Mapping[Scan, list[Predicate]]
    ) -> list[Predicate]:
        name, added = scan.layout.name, self._added_columns(scan.layout)
        columns, choices = tuple([each for each in scan.columns if each not in added]), []
        for column in columns:
            term = scan.terms[column]
            if isinstance(term, Link):
                narrow = self._first_rows(term.scan, values) or self._narrowed(term.scan, values)
                predicates = [narrow] if narrow else earlier.get(term.scan)
                if predicates is None:
                    predicates = self._predicates(term.scan, values, earlier)
                found = [*self._values_in(predicates, term.column)]
            else:
                found = [operand.value(values) for operand in term]
            if float in map(type, found) and scan.layout.is_text(column):
                raise NeedsServer("it compares a text with a REAL")  # '1.0' is not '1'
            choices.append([value for value in dict.fromkeys(found) if value is not None])
        if prod(map(len, choices)) > _MAX_PREDICATES:
            return [Predicate(name)]
        return [Predicate(name, columns, each) for each in itertools.product(*choices)]

    def _added_columns(self, layout: TableLayout) -> list[str]:
        """Return the columns that the server does not have yet. No fetch can name them."""
        old = self._schema.tables.get(layout.name, layout.table)
        if old is layout.table:
            return []
        return [fold(column.name) for column in layout.table.columns[len(old.columns) :]]

    def _values_in(self, predicates: Iterable[Predicate], column: str) -> Iterator[Value]:
        for predicate in predicates:
            query = f"SELECT {quote_name(column)} FROM {predicate.source}"
            yield from [value for (value,) in self._sandbox.sqlite.execute(query, predicate.values)]

    def _holds(self, attempt: SandboxRun, layout: TableLayout, predicate: Predicate) -> bool:
        if attempt.reserved and _is_reserved(attempt, predicate):
            if predicate.table in self.stale and [
                *self._values_in([predicate], predicate.columns[0])
            ]:
                raise NeedsServer("only the server has deleted the row that had its key")
            attempt.free[predicate] = None
            return True
        name = layout.name
        if name in self.stale:
            self._check_unchanged(layout, predicate)
        if predicate in self.held or name in self.made:
            return True
        for columns in self._shapes[name]:
            pick = reduction(predicate.columns, columns)
            if pick and (name, columns, pick(predicate.values), "", ()) in self.held:
                return True
        return False

    def _check_unchanged(self, layout: TableLayout, predicate: Predicate) -> None:
        """Raise NeedsServer unless a predicate of a stale table is certainly still empty.

        It is if it has no rows here, and the server's write has neither added rows nor set its columns.
        """
        changed = self.stale[predicate.table]
        if (
            changed is None
            or not predicate.columns
            or not {*layout.columns} - changed >= {*predicate.columns}
            or [*self._values_in([predicate], predicate.columns[0])]
        ):
            raise NeedsServer(
                f"only the server knows what an earlier write has done to {predicate.table}"
            )

    def look_for_next_key(self, attempt: SandboxRun, layout: TableLayout) -> None:
        """Add the missing predicates with which SQLite makes the same rowid here as on the server."""
        name = layout.name
        key = quote_name(layout.implicit_rowid or layout.keys[0][0])
        largest = self._sandbox.sqlite.execute(f"SELECT max({key}) FROM {quote_name(name)}").get
        if name in self.stale or SEQUENCES in self.stale or (largest or 0) >= MAX_KEY:
            attempt.refusal = attempt.refusal or f"only the server knows the next key of {name}"
        elif name in self.made or Predicate(name) in self.held:
            return
        elif layout.last_row not in self.held:
            attempt.missing[layout.last_row] = None
        elif (last := self._last_keys[name]) is not None and (largest is None or largest < last):
            attempt.missing[Predicate(name)] = None  # the last row is deleted

    def mark_stale(self, tables: Stale) -> None:
        """Record that a write which did not run here has changed these tables."""
        stale = dict(self.stale)  # savepoints keep the old one
        for name, columns in tables.items():
            before = stale.get(name, frozenset())
            stale[name] = None if before is None or columns is None else before | columns
        self.stale = stale

    def follow_ddl(self, effect: DdlEffect) -> None:
        """Take account of DDL that has run here."""
        self.made = self.made - effect.stale | effect.made
        self.stale = {name: each for name, each in self.stale.items() if name not in effect.made}
        self.mark_stale(dict.fromkeys(effect.stale))

    def checkpoint(self) -> Checkpoint:
        """Return what `restore` needs."""
        return Checkpoint(len(self.held), len(self._sandbox.loaded), self.stale, self.made)

    def restore(self, checkpoint: Checkpoint) -> None:
        """Forget the rows that ROLLBACK TO has removed."""
        held, loaded, self.stale, self.made = checkpoint
        self._progress = {}
        truncate(self.held, held)
        truncate(self._sandbox.loaded, loaded)


def _with_condition(
    scan: Scan, condition: str, arguments: Sequence[Operand], values: Row
) -> Predicate:
    given = tuple([each.value(values) for each in arguments])
    return Predicate(scan.layout.name, (), given, condition, tuple(map(type, given)))


def _is_reserved(attempt: SandboxRun, predicate: Predicate) -> bool:
    target = attempt.plan.target
    assert target is not None
    is_of_key = (predicate.table, predicate.columns) == (target.name, target.keys[0])
    return (
        is_of_key and type(predicate.values[0]) is int and predicate.values[0] in attempt.reserved
    )
