"""Find the tables that a statement reads and writes.

SQLite itself reports them: the standard library's `sqlite3` compiles the statement for an empty copy of the schema,
and calls an authorizer for each access, also by views, triggers and foreign keys.
"""

from __future__ import annotations

import json
import re
import sqlite3
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from pyrqlite._forks import with_lock
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.tokens import significant

_MISSING = re.compile(r"no such (function|collation sequence): (.+)")
_MOST_MISSING = 100


# The arguments of an authorizer: the action, two details, the database, and the view or trigger that does it.
_Access = tuple[int, str | None, str | None, str | None, str | None]


class Footprint(NamedTuple):
    """Names of tables, folded. `updated` are the columns that are set, in order.

    A statement `is_direct` if it writes at most one table, once, and no view, trigger or foreign key reads or
    writes anything else.
    """

    read: frozenset[str]
    written: frozenset[str]
    updated: tuple[str, ...]
    is_direct: bool


class Footprints:
    """Finds the footprints of statements for one schema."""

    _lock: Any

    def __init__(self, schema: Schema) -> None:
        with_lock(self)
        self._tables = schema.tables
        self._accesses: list[_Access] = []
        # The authorizer is only asked when a statement is compiled, so that none may come from a cache.
        self._copy = sqlite3.connect(
            ":memory:", isolation_level=None, cached_statements=0, check_same_thread=False
        )
        objects: list[Sequence[str | None]] = json.loads(schema.answers[0])
        self._definitions: dict[str, list[str]] = {}  # of views, and of triggers by their tables
        self._with_unknown_triggers: set[str] = set()
        for kind, name, table, sql in sorted(objects, key=lambda found: found[0] != "table"):
            is_own = kind == "trigger" and str(name).startswith(INTERNAL_PREFIX)
            if sql is not None and not is_own and not str(name).startswith("sqlite_"):
                # If this SQLite does not know a table or view, no statement with it compiles either.
                if not self._compile(sql) and kind == "trigger":
                    self._with_unknown_triggers.add(fold(str(table)))
                if kind in ("view", "trigger"):
                    self._definitions.setdefault(fold(str(table)), []).append(sql)
        self._views = schema.views
        self._foreign_keys = f"PRAGMA foreign_keys = {int(schema.enforces_foreign_keys)}"
        self._compile(self._foreign_keys)
        # The server may have them off. Then the footprint is too large, never too small.
        self._compile("PRAGMA recursive_triggers = ON")
        self._copy.set_authorizer(_noting(self._accesses))
        weakref.finalize(self, self._copy.close)

    def _compile(self, text: str) -> bool:
        """Compile a statement; False if this SQLite does not understand it."""
        for _ in range(_MOST_MISSING):
            self._accesses.clear()
            try:
                self._copy.execute(text).close()
            except sqlite3.ProgrammingError:
                return True  # the values of its parameters are missing: it was compiled before that
            except sqlite3.Error as error:
                if not self._add_missing(str(error)):
                    return False
            else:
                return True
        return False

    def _add_missing(self, error: str) -> bool:
        """Add the function or collation that is missing: the server may have it from an extension."""
        missing = _MISSING.match(error)
        if missing is None:
            return False
        if missing[1] == "function":
            self._copy.create_function(missing[2], -1, _nothing, deterministic=True)
        else:
            self._copy.create_collation(missing[2], _equal)
        return True

    def find(self, text: str) -> Footprint | None:
        """Return the footprint of a statement; None if this SQLite does not understand it."""
        with self._lock:
            if not self._compile(f"EXPLAIN {text}"):
                return None
            accesses = [*self._accesses]
        # A table may have an empty name.
        read = {fold(a[1]) for a in accesses if a[0] == sqlite3.SQLITE_READ and a[1] is not None}
        writes = [a for a in accesses if a[0] in _WRITES]
        updated = sorted(fold(a[2]) for a in writes if a[0] == sqlite3.SQLITE_UPDATE and a[2])
        others = [a for a in writes if a[0] != sqlite3.SQLITE_UPDATE]
        written = {fold(a[1]) for a in writes if a[1] is not None}
        if written & self._with_unknown_triggers:
            return None
        read |= self._unreported(text, written)
        read |= {source for name in read for source in self._sources(name)}
        return Footprint(
            frozenset(name for name in read if name in self._tables or _shows_schema(name)),
            frozenset(written),
            tuple(updated),
            len(written) <= 1
            and len(others) + bool(updated) <= 1
            and all(a[4] is None for a in accesses),
        )

    def written_by_foreign_keys(self, text: str) -> set[str] | None:
        """Return the tables that a statement writes more often with foreign keys than without."""
        writes = []
        with self._lock:
            try:
                for setting in ("ON", "OFF"):
                    self._compile(f"PRAGMA foreign_keys = {setting}")
                    if not self._compile(f"EXPLAIN {text}"):
                        return None
                    writes.append(Counter(a[1] for a in self._accesses if a[0] in _WRITES))
            finally:
                self._compile(self._foreign_keys)
        return {fold(name) for name in writes[0] - writes[1] if name is not None}

    def _unreported(self, text: str, written: set[str]) -> set[str]:
        """Return all names in a statement, its triggers and its views, if SQLite may not report all their reads."""
        texts = [text, *(sql for name in written for sql in self._definitions.get(name, ()))]
        if not self._views and not any(map(hides_reads, texts)):
            return set()
        names: set[str] = set()
        for sql in texts:
            new = {fold(token.name) for token in significant(sql)} - names
            names |= new
            texts += [
                each for name in new if name in self._views for each in self._definitions[name]
            ]
        return names if any(map(hides_reads, texts)) else set()

    def _sources(self, name: str) -> Iterable[str]:
        """Return the tables that a table depends on without an access that SQLite reports."""
        table = self._tables.get(name)
        if name == "sqlite_sequence":
            return [other for other, table in self._tables.items() if table.autoincrement]
        if table is not None and table.kind == "virtual":  # its arguments may name others
            names = {fold(token.name) for token in significant(table.sql)}
            return names if names.isdisjoint(self._views) else self._tables
        if table is not None and table.kind == "shadow":
            return [name.rpartition("_")[0]]
        return []


def hides_reads(sql: str) -> bool:
    """Return whether SQL may have a join by USING or NATURAL, or copy a table: SQLite reports neither."""
    text = sql.upper()
    return "USING" in text or "NATURAL" in text or ("INTO" in text and "SELECT" in text)


def _shows_schema(name: str) -> bool:
    return name == "sqlite_master" or name.startswith("pragma_")


def _noting(accesses: list[_Access]) -> Callable[..., int]:
    """Return an authorizer that notes all accesses. It keeps no reference to the copy, which can be freed."""

    def note(*access: Any) -> int:
        accesses.append(access)
        return sqlite3.SQLITE_OK

    return note


_WRITES = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)


def _nothing(*_: object) -> None:
    """Replace a function that only the server has. It is never called."""


def _equal(_: str, __: str) -> int:
    return 0


def footprint(text: str, schema: Schema) -> Footprint | None:
    """Return the footprint of a statement for this schema; None if SQLite does not understand it."""
    return _footprints(schema).find(text)


def written_by_foreign_keys(text: str, schema: Schema) -> set[str] | None:
    """Return the tables, folded, that ON DELETE and ON UPDATE may write; None if SQLite does not understand it."""
    return _footprints(schema).written_by_foreign_keys(text)


def _footprints(schema: Schema) -> Footprints:
    found: Footprints | None = schema.derived.get(Footprints)
    if found is None:
        found = schema.derived[Footprints] = Footprints(schema)
    return found
