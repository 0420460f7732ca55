"""Small databases in the standard library's SQLite, and the random statements of `tests/model` for them."""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any, NamedTuple

from pyrqlite._plan.binding.system_table_names import ROW_KEYS, VERSIONS, create
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite.types import Value
from tests.model.schemas import random_schema
from tests.model.statements import Statements


class Sql(NamedTuple):
    """A statement and its values."""

    text: str
    values: tuple[Value, ...] = ()


class Shown(NamedTuple):
    """What SQLite shows of a statement: its rows in any order, a count, or an error."""

    rows: tuple[str, ...] = ()
    changed: int = -1
    error: str | None = None
    key: int | None = None

    def is_like(self, other: Shown) -> bool:
        """Whether an application that does not ask for `key` sees the same."""
        return self[:3] == other[:3]


class Database:
    """A database with the driver's version table."""

    def __init__(self, *definitions: str) -> None:
        # The garbage collector may close it in any thread.
        self.connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self.connection.close)
        self.connection.execute(create(VERSIONS))
        self.connection.execute(create(ROW_KEYS))
        for sql in definitions:
            self.connection.execute(sql)
        self.read_schema()

    def read_schema(self) -> Schema:
        """Read the schema as the driver reads it."""
        schema_texts = [self.connection.execute(query).fetchone()[0] for query in SCHEMA_QUERIES]
        self.schema = schema_from_rows(schema_texts)
        return self.schema

    def show(self, sql: Sql) -> Shown:
        """Run a statement."""
        try:
            cursor = self.connection.execute(*sql)
            rows = tuple(sorted(map(repr, cursor.fetchall())))
        except sqlite3.Error as error:
            return Shown(error=str(error))
        is_write = cursor.rowcount >= 0
        return Shown(rows, cursor.rowcount, key=cursor.lastrowid if is_write else None)

    def ask(self, wire_statement: str | list[Any]) -> list[tuple[Any, ...]]:
        """The rows for a statement of the driver, in the form in which it sends them."""
        return self._execute(wire_statement).fetchall()

    def result(self, wire_statement: str | list[Any]) -> WireResult:
        """The same with the names of the columns, as a server answers."""
        cursor = self._execute(wire_statement)
        names = [column[0] for column in cursor.description or ()]
        return WireResult(names, [], [*map(list, cursor)], None, 0, None)

    def _execute(self, wire_statement: str | list[Any]) -> sqlite3.Cursor:
        text, values = (
            (wire_statement, [])
            if isinstance(wire_statement, str)
            else (wire_statement[0], wire_statement[1:])
        )
        return self.connection.execute(text, [*map(_received, values)])

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Undo all that happens inside."""
        self.connection.execute("BEGIN")
        try:
            yield
        finally:
            if self.connection.in_transaction:
                self.connection.execute("ROLLBACK")


def _received(value: Any) -> Value:
    """A value as the server reads it."""
    is_blob = isinstance(value, str) and value.startswith("x'") and value.endswith("'")
    return bytes.fromhex(value[2:-1]) if is_blob else value


class RandomSql:
    """A random database with some rows, and statements for it."""

    def __init__(self, seed: int) -> None:
        random = Random(seed)
        schema = random_schema(random)
        self._statements = statements = Statements(random, schema)
        self.database = Database(*schema.statements)
        for table in schema.tables:
            # Regions are narrow only for columns with an index.
            for column in ("name", "n", *table.reference[-1:]):
                self.database.show(
                    Sql(f"CREATE INDEX by_{table.name}_{column} ON {table.name} ({column})")
                )
            statements.table = table
            for number in range(1, 6):
                self.database.show(Sql(statements.first_row(number)))
        self.database.connection.execute(f"PRAGMA foreign_keys = {random.choice((0, 0, 1))}")
        self.database.read_schema()

    def read(self, rule: str = "<read>") -> Sql:
        """A query whose result depends only on the database."""
        self._statements.turn_to_any_table()
        step = self._statements.step(rule, "?")
        is_of_connection = "changes()" in step.sql or "last_insert_rowid()" in step.sql
        return self.read(rule) if is_of_connection else Sql(step.sql, step.parameters)

    def write(self) -> Sql:
        """An INSERT, UPDATE or DELETE."""
        statements = self._statements
        statements.turn_to_any_table()
        inserts = statements.random.random() < 0.4
        step = statements.insert("?") if inserts else statements.step("<write>", "?")
        return Sql(step.sql, step.parameters)
