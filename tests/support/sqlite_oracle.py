"""Plain SQLite as the oracle.

- Functions such as `schema_from` and `module_arguments` show how SQLite parses SQL.
- A `Database` runs the SQL that the driver generates.
- The fixture `both` runs each statement through the driver and in plain SQLite.
- The fixture `compare` does the same for `pyrqlite.sqlite3` and the standard module.
"""

import sqlite3
import sys
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple
from unittest import mock

import apsw
import pytest

import pyrqlite.sqlite3
from pyrqlite import Connection, DatabaseError, events
from pyrqlite._plan.binding.system_table_names import ROW_KEYS, VERSIONS, create
from pyrqlite._plan.conflicts.predicate import Row
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._transaction.workspace.prefetch import KeptRows
from pyrqlite.types import Value
from rqlite_embedded._wire.body import _text_or_blob
from tests.support.clients import Connect, query
from tests.support.servers import RunningServer

# This stands for the syntax of a later SQLite, which the driver cannot parse.
NEWER_SYNTAX = "UNDER SOME LATER CLAUSE"
NEWER = "/* newer */"
# The storage class of these values in a numeric column depends on the SQLite version.
STORED_ANEW = (-0.0, -(2.0**63))
_UNIX_EPOCH = 210_866_760_000_000  # in milliseconds since the start of the Julian period

SHOP = """
CREATE TABLE customer (
    id TEXT PRIMARY KEY, name TEXT COLLATE NOCASE, secret TEXT, data TEXT DEFAULT '{}' CHECK (json_valid(data))
);
CREATE TABLE sale (
    customer TEXT REFERENCES customer ON DELETE CASCADE, number INT, price REAL CHECK (price >= 0), photo BLOB,
    day DATE DEFAULT '2024-05-06', twice REAL AS (price * 2), PRIMARY KEY (customer, number)
) WITHOUT ROWID;
CREATE TABLE log (what);
CREATE TABLE empty (a);
CREATE VIRTUAL TABLE search USING fts5(name);
CREATE TRIGGER indexed AFTER INSERT ON customer BEGIN
    INSERT INTO search VALUES (new.name); INSERT INTO log VALUES (new.id);
END;
CREATE VIEW named AS SELECT name, price FROM customer JOIN sale ON customer = id;
INSERT INTO customer
    VALUES ('6f1e', 'Ann Lee', 's1', '{"a":1}'), ('02bc', 'bob', 's2', '[]'), ('9d', 'Zoë', NULL, '1');
INSERT INTO sale (customer, number, price, photo)
    VALUES ('6f1e', 1, 0.1, x'00ff'), ('6f1e', 2, 7, NULL), ('02bc', 1, 1e300, x'');
"""

# Calls a function with each connection, asserts that the results match, and returns the result.
Compare = Callable[[Callable[[Any], Any]], Any]


def database_with(*scripts: str) -> apsw.Connection:
    """Return a new in-memory database that has run the scripts."""
    database = apsw.Connection(":memory:")
    for script in scripts:
        database.execute(script).fetchall()
    return database


def without_wal(file: bytes) -> bytes:
    """Clear the WAL flags in a file's header, which an in-memory database does not support."""
    return file[:18] + b"\1\1" + file[20:]


def open_serialized(file: bytes) -> closing[apsw.Connection]:
    """Open a serialized database in memory."""
    database = apsw.Connection(":memory:")
    database.deserialize("main", without_wal(file))
    return closing(database)


def schema_of(database: apsw.Connection | sqlite3.Connection) -> Schema:
    """Load a local database's schema as the driver does, with unknown syntax in place of each NEWER."""
    objects, *others = [database.execute(sql).fetchall()[0][0] for sql in SCHEMA_QUERIES]
    return schema_from_rows([objects.replace(NEWER, NEWER_SYNTAX), *others])


def schema_from(script: str) -> Schema:
    """Return the schema that `script` creates."""
    with closing(database_with(script)) as database:
        return schema_of(database)


def load_apsw(folder: Path) -> ModuleType:
    """Load a second apsw. The driver keeps the installed one."""
    spec = PathFinder.find_spec("apsw", [str(folder)])
    if spec is None or spec.loader is None:
        raise SystemExit(f"with this Python, run: pip install --target {folder} apsw==VERSION")
    with mock.patch.dict(sys.modules):
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


def with_other_nocase(schema: Schema) -> Schema:
    """Return the schema as it is on a server whose extension overrides NOCASE."""
    tables = {name: replace(table, has_other_nocase=True) for name, table in schema.tables.items()}
    return replace(schema, tables=tables)


class _Arguments(Exception):
    """Carries the arguments out of SQLite."""


class _Probe:
    """A virtual table module that raises an exception holding its raw arguments."""

    def Create(self, *arguments: Any) -> Any:
        raise _Arguments(arguments[4:])

    Connect = Create


_probing = apsw.Connection(":memory:")
_probing.create_module("probe", _Probe())  # type: ignore[arg-type]  # all that a probe needs


def module_arguments(tokens: str) -> Sequence[str] | str:
    """Split `tokens` at top-level commas using SQLite, or return SQLite's error message."""
    try:
        _probing.execute(f"CREATE VIRTUAL TABLE temp.x USING probe({tokens}\n)")
    except _Arguments as found:
        return found.args[0]
    except apsw.SQLError as error:
        return str(error)
    raise AssertionError("the probe was not asked")


def time_at(milliseconds: int) -> datetime:
    """Convert milliseconds since the Unix epoch to a UTC datetime."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=milliseconds)


class SQLiteClock(apsw.VFS):
    """Makes the connections that are opened with `vfs=name` read `clock`, in Unix seconds."""

    def __init__(self, name: str, clock: Callable[[], float]) -> None:
        super().__init__(name, "")
        self._clock = clock

    def xCurrentTimeInt64(self) -> int:
        return round(self._clock() * 1000) + _UNIX_EPOCH


class FrozenClock(SQLiteClock):
    """A clock that stands still at `milliseconds` since 1970."""

    NAME = "frozen-clock"
    milliseconds = 0


# A singleton, because SQLite registers a VFS by name.
CLOCK = FrozenClock(FrozenClock.NAME, lambda: CLOCK.milliseconds / 1000)


class Sql(NamedTuple):
    """A statement and its parameters."""

    text: str
    values: tuple[Value, ...] = ()


class Shown(NamedTuple):
    """A statement's observable result: sorted rows, row count and last rowid, or an error."""

    rows: tuple[str, ...] = ()
    changed: int = -1
    error: str | None = None
    key: int | None = None


class Database:
    """A database with the driver's version table."""

    def __init__(self, *definitions: str) -> None:
        # The garbage collector may close it in any thread.
        self.connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self.connection.close)
        for sql in (create(VERSIONS), create(ROW_KEYS), *definitions):
            self.connection.execute(sql)
        self.schema = schema_of(self.connection)

    def show(self, sql: Sql) -> Shown:
        """Run a statement."""
        try:
            cursor = self.connection.execute(*sql)
            rows = tuple(sorted(map(repr, cursor.fetchall())))
        except sqlite3.Error as error:
            return Shown(error=str(error))
        is_write = cursor.rowcount >= 0
        return Shown(rows, cursor.rowcount, key=cursor.lastrowid if is_write else None)

    def fetch(self, wire_statement: str | list[Any]) -> list[tuple[Any, ...]]:
        """Run a wire statement and return its rows."""
        return self._execute(wire_statement).fetchall()

    def result(self, wire_statement: str | list[Any]) -> WireResult:
        """Run a wire statement and return its column names and rows as a `WireResult`."""
        cursor = self._execute(wire_statement)
        names = [column[0] for column in cursor.description or ()]
        return WireResult(names, [], list(map(list, cursor)), None, 0, None)

    def _execute(self, wire_statement: str | list[Any]) -> sqlite3.Cursor:
        text, *values = [wire_statement] if isinstance(wire_statement, str) else wire_statement
        # The server decodes a hexadecimal literal as a blob.
        values = [_text_or_blob(value) if isinstance(value, str) else value for value in values]
        return self.connection.execute(text, values)

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Run the block in a transaction, and roll it back on exit."""
        self.connection.execute("BEGIN")
        try:
            yield
        finally:
            if self.connection.in_transaction:
                self.connection.execute("ROLLBACK")


def fill(table: str, count: int, cells: str) -> str:
    """Return an INSERT of `count` rows. In `cells`, `i` is the row's number, starting at 1."""
    series = f"WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {count})"
    return f"INSERT INTO {table} {series} SELECT {cells} FROM s;"


def search_triggers(table: str, index: str, column: str, key: str, prefix: str = "") -> str:
    """Return the triggers that keep an FTS5 index of one column in step with its content table."""
    add = f"INSERT INTO {index} (rowid, {column}) VALUES (new.{key}, new.{column})"
    remove = (
        f"INSERT INTO {index} ({index}, rowid, {column}) VALUES ('delete', old.{key}, old.{column})"
    )
    return f"""
        CREATE TRIGGER {prefix}added AFTER INSERT ON {table} BEGIN {add}; END;
        CREATE TRIGGER {prefix}removed AFTER DELETE ON {table} BEGIN {remove}; END;
        CREATE TRIGGER {prefix}changed AFTER UPDATE ON {table} BEGIN {remove}; {add}; END;
    """


def marks(count: int) -> str:
    """Return a list of `count` placeholders, in parentheses."""
    return f"({', '.join('?' * count)})"


@dataclass
class Mirrored:
    """A connection in autocommit mode, and a plain SQLite database with the same contents."""

    connection: Connection
    plain: apsw.Connection
    _calls: list[events.Call]
    fetched: list[int] = field(default_factory=list)  # the number of rows of each fetched predicate

    @property
    def dry_runs(self) -> int:
        """The number of dry runs since `begin`."""
        return sum(len(call.dry_runs) for call in self._calls)

    def script(self, sql: str) -> None:
        """Run a script in both databases."""
        self.connection.executescript(sql)
        self.plain.execute(sql).fetchall()

    def run_in_order(self, sql: str, values: Any = ()) -> None:
        """Assert that a statement returns SQLite's rows in SQLite's order."""
        cursor = self.connection.execute(sql, values)
        rows = cursor.fetchall() if cursor.description else []
        assert rows == self.plain.execute(sql, values).fetchall(), sql

    def begin(self, script: str) -> None:
        """Run a setup script, begin a transaction and reset the counts."""
        self.script(script)
        self.run("BEGIN")

        self._calls.clear()
        self.fetched.clear()

    def run(self, sql: str, *values: Any) -> None:
        """Assert that a statement returns SQLite's rows in any order, or violates the same constraint."""
        try:
            expected = self.plain.execute(sql, values).fetchall()
        except apsw.ConstraintError as error:
            with pytest.raises(DatabaseError, match=str(error)):
                self.connection.execute(sql, values)
            return

        cursor = self.connection.execute(sql, values)
        rows = cursor.fetchall() if cursor.description else []
        assert sorted(repr(tuple(row)) for row in rows) == sorted(map(repr, expected)), sql
        if sql.startswith(("UPDATE", "DELETE")):
            assert cursor.rowcount == self.plain.changes(), sql


@pytest.fixture
def both(
    connect: Connect, calls: list[events.Call], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Mirrored]:
    """The server's database and its mirror in plain SQLite."""
    keep = KeptRows.keep

    def count_and_keep(kept: KeptRows, rows: Sequence[Row], size: int) -> Sequence[Row]:
        mirrored.fetched.append(len(rows))
        return keep(kept, rows, size)

    connection = connect(autocommit=True)
    with closing(apsw.Connection(":memory:")) as plain:
        [(enforces_keys,)] = query(connection, "PRAGMA foreign_keys")
        plain.pragma("foreign_keys", enforces_keys)
        mirrored = Mirrored(connection, plain, calls)
        monkeypatch.setattr(KeptRows, "keep", count_and_keep)
        yield mirrored


@pytest.fixture
def connection(server: RunningServer) -> Iterator[pyrqlite.sqlite3.Connection]:
    with closing(pyrqlite.sqlite3.connect(server.url)) as opened:
        opened.executescript(SHOP)
        yield opened
        opened.set_authorizer(None)
        opened.rollback()


@pytest.fixture
def compare(connection: pyrqlite.sqlite3.Connection) -> Iterator[Compare]:
    def outcome(function: Callable[[Any], Any], argument: Any) -> Any:
        try:
            result = function(argument)
            if isinstance(result, sqlite3.Cursor):
                return [column[0] for column in result.description or ()], result.fetchall()
        except sqlite3.Error as error:
            standard_class = next(c for c in type(error).__mro__ if c.__module__ == "sqlite3")
            return standard_class.__name__, str(error)
        return result

    def both(function: Callable[[Any], Any]) -> Any:
        expected = outcome(function, oracle)
        assert repr(outcome(function, connection)) == repr(expected)
        return expected

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SHOP)
        yield both
