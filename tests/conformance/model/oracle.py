"""The oracle: runs steps in plain SQLite, on a private copy of a committed state."""

import re
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Any

import apsw

from tests.conformance.model.program import READ_PRIVATE, Mode, Outcome, py, rows_as_text
from tests.support.generators.steps import Step

OBJECTS = """
    SELECT type, name FROM sqlite_master
    WHERE name NOT GLOB '*_pyrqlite_*' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'search_*'
"""
Contents = dict[str, tuple[str, ...]]


def contents(query: Callable[[str], Iterable[Any]]) -> Contents:
    """Return the names of all user objects, with the rows of each table."""
    found: Contents = {}
    for kind, name in list(query(OBJECTS)):
        # The other column of `noise` holds times and random values.
        columns = "source" if name == "noise" else "*"
        rows = query(f"SELECT {columns} FROM {name}") if kind == "table" else []
        found[name] = rows_as_text(list(rows))
    return found


def _opened(state: bytes) -> closing[apsw.Connection]:
    db = apsw.Connection(":memory:")
    db.deserialize("main", state)
    return closing(db)


def contents_of(state: bytes) -> Contents:
    with _opened(state) as db:
        return contents(db.execute)


def altered_tables(before: bytes, after: bytes) -> set[str]:
    """Return the tables and views whose definitions, indexes or triggers differ in two states."""
    query = "SELECT tbl_name, sql FROM sqlite_master"
    with _opened(before) as old, _opened(after) as new:
        return {table for table, _ in set(old.execute(query)) ^ set(new.execute(query))}


def keys_in(state: bytes, table: str) -> list[int]:
    with _opened(state) as db:
        return [key for (key,) in db.execute(f"SELECT id FROM {table}")]


def first_state(setup: Iterable[str]) -> bytes:
    """Return a database file. Rows that break a constraint are left out."""
    with closing(apsw.Connection(":memory:")) as db:
        db.execute("PRAGMA foreign_keys = ON; PRAGMA user_version = 1")
        for sql in setup:
            with suppress(apsw.ConstraintError):
                db.execute(sql)
        return db.serialize("main")


class Oracle:
    """The plain SQLite counterpart of one driver connection."""

    def __init__(self, mode: Mode, fk: bool) -> None:
        self.mode = mode
        self.db = apsw.Connection(":memory:", statementcachesize=0)
        self.db.execute(f"PRAGMA foreign_keys = {fk}; CREATE TEMP TABLE changed (x)")
        self.db.create_scalar_function("new_key", self._new_key, 1)
        self.db.create_scalar_function("py", py, 1)
        self.db.exec_trace = self._record_columns
        self.highest_key = 0  # before the last step that had automatic keys
        self.has_inserted_key = False  # the last step added a row with an INTEGER PRIMARY KEY
        self._keys: tuple[int | None, ...] = ()
        self._columns: tuple[str, ...] = ()
        self.keep_temporary()

    @property
    def functions(self) -> tuple[int, int]:
        return self.db.last_insert_rowid(), self.db.changes()

    def keep_temporary(self) -> None:
        """Save the current TEMP tables for `load` to restore."""
        self._temporary = self.db.serialize("temp")

    def load(self, state: bytes, functions: tuple[int, int]) -> None:
        """Reset the database to `state`, and `last_insert_rowid()` and `changes()` to `functions`."""
        if self.db.in_transaction:
            self.db.execute("ROLLBACK")
        for name, file in ("main", state), ("temp", self._temporary):
            with _opened(file) as source, self.db.backup(name, source, "main") as backup:
                backup.step()
        self._set_functions(*functions)

    def _set_functions(self, rowid: int, changes: int) -> None:
        self.db.execute("INSERT INTO changed SELECT 0 FROM json_each(?)", (str([0] * changes),))
        self.db.set_last_insert_rowid(rowid)

    def run(self, step: Step, keys: tuple[int | None, ...] = ()) -> Outcome:
        self._keys = keys
        self.has_inserted_key = False
        try:
            if not self.db.in_transaction and self._begins(step):
                if self.mode == "sqlite3" and step.call == "execute":
                    # `sqlite3` prepares a statement before BEGIN. EXPLAIN simulates this, but
                    # resets changes(), which must be restored.
                    functions = self.functions
                    list(self.db.execute(f"EXPLAIN QUERY PLAN {step.sql}", step.parameters))
                    self._set_functions(*functions)
                self.db.execute("BEGIN")
            if step.keys:
                self.highest_key = self._highest_key(step.keys.table)
            outcome = self._run(step, step.keys.sql if step.keys else step.sql)
            if step.copies_to_private:
                rows = self.db.execute(READ_PRIVATE).fetchall()
                outcome = outcome._replace(private_rows=rows_as_text(rows))
        except (apsw.ConstraintError, apsw.MismatchError) as error:
            outcome = Outcome("IntegrityError", message=str(error))
        except apsw.SQLError as error:
            outcome = Outcome("OperationalError", message=str(error))
        return outcome._replace(in_transaction=self.db.in_transaction)

    def _begins(self, step: Step) -> bool:
        if step.call not in ("execute", "executemany"):
            return step.call == "begin"
        if self.mode == "sqlite3":
            return step.is_write
        if self.mode == "read committed":
            return not step.is_read
        return self.mode != "autocommit"

    def _new_key(self, *place: Any) -> int | None:
        return self._keys[int(place[0])] if self._keys else None

    def _highest_key(self, table: str) -> int:
        highest: int = self.db.execute(f"SELECT max(id) FROM {table}").get or 0
        if self.db.column_metadata("main", table, "id")[4]:  # AUTOINCREMENT
            used = self.db.execute("SELECT seq FROM sqlite_sequence WHERE name = ?", (table,)).get
            return max(highest, used or 0)
        return highest

    def _run(self, step: Step, sql: str) -> Outcome:
        match step.call:
            case "execute":
                return self._execute(step, sql)
            case "executemany" if self.mode == "facade":  # it keeps the rows before an error
                return Outcome(rowcount=self._each_row(sql, step.parameters))
            case "executemany":
                return Outcome(rowcount=self._all_or_nothing(sql, step.parameters))
            case "executescript" | "pipeline":
                self._all_or_nothing(sql, [()])
            case "shell" | "queue":
                self.db.execute(sql, step.parameters)
            case "commit" | "rollback" if self.db.in_transaction:
                self.db.execute(step.call)
        return Outcome()

    def _execute(self, step: Step, sql: str) -> Outcome:
        before = self.db.last_insert_rowid()
        rows = rows_as_text(list(self.db.execute(sql, step.parameters)), ordered=step.is_ordered)
        rowid, changes = self.functions
        # In SQLite 3.53, ADD COLUMN reports the columns of its internal validation query.
        columns = () if sql.startswith("ALTER") else self._columns
        outcome = Outcome("", rows, columns, changes if step.is_write else None)
        if not step.is_insert:
            return outcome
        table = re.findall(r"INTO (\w+)", sql)[0]
        key = self.db.execute("SELECT type FROM pragma_table_info(?) WHERE pk", (table,)).get
        self.has_inserted_key = rowid != before and key == "INTEGER" and "ON CONFLICT" not in sql
        return outcome._replace(lastrowid=rowid if step.asks_rowid else None)

    def _each_row(self, sql: str, rows: Iterable[Any]) -> int:
        total = 0
        for row in rows:
            self.db.execute(sql, row)
            self._keys = self._keys[1:]
            total += self.db.changes()
        return total

    def _all_or_nothing(self, sql: str, rows: Iterable[Any]) -> int:
        is_inner = self.db.in_transaction
        self.db.execute("SAVEPOINT batch")
        try:
            total = self._each_row(sql, rows)
            self.db.execute("RELEASE batch")
        except apsw.Error:
            if self.db.in_transaction:
                self.db.execute("ROLLBACK TO batch; RELEASE batch" if is_inner else "ROLLBACK")
            raise
        return total

    def _record_columns(self, cursor: apsw.Cursor, sql: str, parameters: object) -> bool:
        # Afterwards apsw cannot describe a result without rows.
        self._columns = tuple(name for name, _ in cursor.get_description())
        return True
