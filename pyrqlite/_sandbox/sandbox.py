"""A private SQLite with the server's schema: it loads rows, runs statements and describes them. It sends nothing.

Loading is not inserting: a fetched row must fire no trigger and need no parent, and is loaded only once, or a row
that was deleted here would come back.

It knows no transaction of the driver. So both a transaction and a connection's TEMP objects can build on it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from operator import attrgetter
from typing import Any

import apsw

from pyrqlite._plan.binding.schema_copy import SchemaCopy
from pyrqlite._plan.conflicts.predicate import Row, TableLayout
from pyrqlite._plan.fallback import NeedsServer, SandboxLost, SandboxStorageError
from pyrqlite._sql.schema import Table
from pyrqlite.types import Value

Columns = list[tuple[str, str]]  # names and declared types
STORAGE_ERRORS = (apsw.FullError, apsw.IOError, apsw.CantOpenError)
_IS_DEFERRED = attrgetter("is_deferred")


class Sandbox:
    """A copy of a schema, and some of the server's rows."""

    def __init__(self, copy: SchemaCopy) -> None:
        self.copy, self.sqlite = copy, copy.connection
        self.enforces_foreign_keys = bool(self.sqlite.pragma("foreign_keys"))
        # The identities of the server's rows, in order. A row is loaded once: it may have been deleted since.
        self.loaded: dict[tuple[Value, ...], None] = {}

    def run(
        self, text: str, values: Row = (), *, can_cache: bool = True
    ) -> tuple[Columns, list[tuple[Any, ...]]]:
        """Return the columns and the rows of a statement. Raises the errors of apsw."""
        columns: Columns = []
        cursor = self.sqlite.cursor()
        cursor.exec_trace = partial(_take_columns, columns, True)
        try:
            return columns, cursor.execute(text, tuple(values), can_cache=can_cache).fetchall()
        finally:
            cursor.close(force=True)

    def describe(self, text: str, placeholders: int) -> Columns:
        """Return the columns of a statement, and do not run it. Raises the errors of apsw."""
        columns: Columns = []
        cursor = self.sqlite.cursor()
        cursor.exec_trace = partial(_take_columns, columns, False)
        with suppress(apsw.ExecTraceAbort):
            cursor.execute(text, [None] * placeholders, can_cache=False)
        return columns

    def load(
        self, layout: TableLayout, rows: Iterable[Row], table: Table | None = None
    ) -> list[Row]:
        """Store rows of the server without their triggers and parents, and return those that are new.

        `table` is the definition here, if DDL has changed it. Raises SandboxLost if the rows do not fit.
        """
        new: list[Row] = []
        for row in rows:
            if (identity := layout.identity(row)) not in self.loaded:
                self.loaded[identity] = None
                new.append(tuple(row))
        table = table or layout.table
        try:
            if len(new) == 1 and not table.triggers:
                if table.foreign_keys and self._needs_parents(table):
                    self._insert_orphan(layout.insert, new[0])
                else:
                    self.sqlite.execute(layout.insert, new[0])
            elif new:
                with self.without_actions(table):
                    self.sqlite.executemany(layout.insert, new)
        except STORAGE_ERRORS as error:
            raise SandboxStorageError(str(error)) from error
        except (apsw.Error, NeedsServer) as error:
            raise SandboxLost(f"the rows of {layout.name} cannot be copied: {error}") from None
        return new

    @contextmanager
    def undone(self) -> Iterator[None]:
        """Open a block whose rows and writes are gone afterwards. An open transaction goes on."""
        loaded = len(self.loaded)
        self.sqlite.execute("SAVEPOINT undone")
        try:
            yield
        finally:
            truncate(self.loaded, loaded)
            if self.sqlite.in_transaction:  # some errors roll all back
                self.sqlite.execute("ROLLBACK TO undone; RELEASE undone")

    def enforce_foreign_keys(self, is_on: bool) -> None:
        """Turn foreign keys on or off, also inside a transaction."""
        self.enforces_foreign_keys = is_on
        self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, int(is_on))

    @contextmanager
    def without_actions(self, table: Table, *, needs_parents: bool = True) -> Iterator[None]:
        """Turn off the table's triggers and foreign keys. SQLite then has to compile all statements again."""
        options = []
        if needs_parents and self._needs_parents(table):
            options.append(apsw.SQLITE_DBCONFIG_ENABLE_FKEY)
        if options or table.triggers:  # hooks do no harm, but take long to compile
            options.append(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER)
        try:
            for option in options:
                self.sqlite.config(option, 0)
            yield
        finally:
            for option in options:
                self.sqlite.config(option, 1)

    def _insert_orphan(self, insert: str, row: Row) -> None:
        """Insert a row without its parents, and keep the compiled statements.

        The PRAGMA takes effect when it is compiled. With EXPLAIN it does not run, which would drop them.
        """
        execute = self.sqlite.execute
        try:
            execute("EXPLAIN PRAGMA defer_foreign_keys = 1", can_cache=False).close()
            execute(insert, row)
        finally:
            execute("EXPLAIN PRAGMA defer_foreign_keys = 0", can_cache=False).close()

    def _needs_parents(self, table: Table) -> bool:
        return self.enforces_foreign_keys and not all(map(_IS_DEFERRED, table.foreign_keys))


def truncate(entries: dict[Any, None], length: int) -> None:
    """Remove the latest entries of an ordered set, until `length` are left."""
    while len(entries) > length:
        entries.popitem()


def _take_columns(columns: Columns, runs: bool, cursor: apsw.Cursor, *_: Any) -> bool:
    """Take the columns before the statement runs: without a row, apsw would not tell them afterwards."""
    columns[:] = [(name, (declared or "").lower()) for name, declared in cursor.get_description()]
    return runs
