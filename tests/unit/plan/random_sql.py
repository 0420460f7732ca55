"""Small random databases in the standard library's SQLite, and statements for them."""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, NamedTuple

from pyrqlite._plan.driver_tables import ROW_KEYS, VERSIONS, create
from pyrqlite._protocol.messages import Result
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite.types import Value

_KEYS = (
    *["id INTEGER PRIMARY KEY"] * 6,
    "id INTEGER PRIMARY KEY AUTOINCREMENT",
    "id INTEGER PRIMARY KEY DEFAULT 3",
    "id INTEGER PRIMARY KEY DESC",
    "id INT PRIMARY KEY",
    "id TEXT PRIMARY KEY",
    "id VARCHAR(9) PRIMARY KEY COLLATE NOCASE",
)
_TYPES = ("INT", "INT", "INT", "TEXT", "TEXT COLLATE NOCASE", "TEXT COLLATE RTRIM", "", "REAL")
_UNIQUE = (
    *["INT UNIQUE", "TEXT UNIQUE", "TEXT COLLATE NOCASE UNIQUE", "INT", "TEXT"] * 2,
    "INT UNIQUE ON CONFLICT REPLACE",
    "TEXT NOT NULL DEFAULT 'd'",
)
_ACTIONS = ("", "ON DELETE CASCADE", "ON DELETE SET NULL", "ON UPDATE CASCADE")
_ODD = (
    *("1", "2", " 2", "2.0", "01", 2.0, 0.5, -1, 1 << 62, None, b"a"),
    *("a", "A", "a ", "ä", "Ä", "a\0b", "a\0c"),
)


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
        answers = [self.connection.execute(query).fetchone()[0] for query in SCHEMA_QUERIES]
        self.schema = schema_from_rows(answers)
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

    def ask(self, item: str | list[Any]) -> list[tuple[Any, ...]]:
        """The rows for a statement of the driver, in the form in which it sends them."""
        return self._execute(item).fetchall()

    def result(self, item: str | list[Any]) -> Result:
        """The same with the names of the columns, as a server answers."""
        cursor = self._execute(item)
        names = [column[0] for column in cursor.description or ()]
        return Result(names, [], [*map(list, cursor)], None, 0, None)

    def _execute(self, item: str | list[Any]) -> sqlite3.Cursor:
        text, values = (item, []) if isinstance(item, str) else (item[0], item[1:])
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
    """Makes the definitions of a database with the tables a and b, and statements for it. Few or many are odd."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._odd = random.choice((0.0, 0.05, 0.3))
        self._has_texts = self._may(0.25)
        self.keeps_references = self._may(0.3)

    def _may(self, probability: float) -> bool:
        return self._random.random() < probability

    def _table(self) -> str:
        return self._random.choice("ab")

    def value(self, column: str = "") -> Value:
        """A value for a column: mostly one of a few integers, so that they meet."""
        if self._may(self._odd):
            return self._random.choice(_ODD)
        is_new = column in ("id", "u") and self._may(0.6)
        if self._has_texts:
            known = ("a", "A", "a ", "b", "B", "c")
            return self._random.choice(("d", "D", "e", "E", "f", "F") if is_new else known)
        return self._random.randint(1, 99 if is_new else 4)

    # Definitions

    def database(self) -> Database:
        """A new database with some rows."""
        while True:
            try:
                database = Database(*self._definitions())
            except sqlite3.Error:
                continue  # WITHOUT ROWID and AUTOINCREMENT, for example
            self._fill(database)
            return database

    def _definitions(self) -> Iterator[str]:
        choice = self._random.choice
        keys, types = (_KEYS[-2:], _TYPES[3:6]) if self._has_texts else (_KEYS, _TYPES)
        for table, other in ("ab", "ba"):
            reference = ""
            if self.keeps_references and self._may(0.6):
                deferred = choice(("", "", " DEFERRABLE INITIALLY DEFERRED"))
                reference = f" REFERENCES {other}(id) {choice(_ACTIONS)}{deferred}"
            columns = [
                choice(keys),
                f"p {choice(types)}{choice(('', '', ' DEFAULT 3'))}{reference}",
                f"u {choice(_UNIQUE)}",
                f"x INT DEFAULT 1{choice(('', '', '', '', '', '', ' NOT NULL', ' CHECK (x <> 4)'))}",
            ]
            if self._may(0.1):
                columns.append("g AS (x + 1)")
            end = " WITHOUT ROWID" if self._may(0.1) else ""
            yield f"CREATE TABLE {table}({', '.join(columns)}){end}"
            indexed = choice(("p", "p, x", "p COLLATE NOCASE", "p DESC", "x + 1, p"))
            yield f"CREATE INDEX i{table} ON {table}({indexed}) {choice(('', '', 'WHERE x > 1'))}"
            if self._may(0.1):
                yield f"CREATE UNIQUE INDEX j{table} ON {table}(p) WHERE x > 2"
        yield f"CREATE VIEW keys AS SELECT id FROM {self._table()}"
        yield "CREATE VIEW v AS SELECT a.id, a.p, b.u, b.x FROM a LEFT JOIN b ON b.p = a.id"
        while self._may(0.2):
            yield self._trigger()

    def _trigger(self) -> str:
        choice, table = self._random.choice, self._table()
        body = choice(
            (
                f"UPDATE {self._table()} SET x = x + 1 WHERE id = 2",
                f"DELETE FROM {table} WHERE x = 3",
                f"INSERT INTO {self._table()}(p) SELECT 4 WHERE (SELECT count(*) FROM a) < 9",
                "SELECT RAISE(IGNORE) FROM a WHERE x = 2",
            )
        )
        name, event = self._random.getrandbits(40), choice(("INSERT", "UPDATE", "DELETE"))
        timing = choice(("BEFORE", "AFTER"))
        return f"CREATE TRIGGER t{name} {timing} {event} ON {self._table()} BEGIN {body}; END"

    def _fill(self, database: Database) -> None:
        for table in "ab":
            text = f"INSERT OR IGNORE INTO {table}(id, p, u, x) VALUES (?, ?, ?, ?)"
            for number in range(1, 6):
                key = self.value() if self._has_texts else number
                database.show(Sql(text, (key, self.value(), key, self.value())))
        database.connection.execute(f"PRAGMA foreign_keys = {int(self.keeps_references)}")
        database.read_schema()

    # Statements

    def read(self) -> Sql:
        """A query."""
        if self._may(0.15):
            return self.join()
        table, other, choice = self._table(), self._table(), self._random.choice
        items = choice(
            ("*", "id, x", "count(*)", "sum(x)", "DISTINCT p", "max(id)", "rowid", "x, id AS k")
        )
        condition, values = self._condition(table)
        if self._may(0.8):
            alias = choice(("", "", "", " AS z", " z"))
            order = choice(("", "", "", " ORDER BY id", " GROUP BY x", " LIMIT 9"))
            condition = condition.replace(f"{table}.", "z.") if alias else condition
            return Sql(f"SELECT {items} FROM {table}{alias} WHERE {condition}{order}", values)
        return choice(
            (
                Sql(f"SELECT {items} FROM {table}"),
                Sql(f"SELECT {items} FROM v WHERE id = ?", (self.value(),)),
                Sql(f"SELECT y.x FROM {table} JOIN {other} y ON y.p = {table}.id WHERE {table}.id = 2"),
                Sql(f"SELECT x, (SELECT sum(x) FROM {other}) FROM {table} WHERE {condition}", values),
                Sql(f"WITH {other} AS (SELECT * FROM {table}) SELECT * FROM {other} WHERE id = 2"),
                Sql(f"SELECT id FROM {table} WHERE id = 2 UNION SELECT x FROM {other}"),
            )
        )  # fmt: skip

    def join(self) -> Sql:
        """A query of two or three tables: mostly as ORMs join them."""
        choice = self._random.choice
        aliases = self._random.sample("abz", choice((2, 2, 3)))
        text = f"{self._table()} AS {aliases[0]}"
        for place, alias in enumerate(aliases[1:], 1):
            sides = [
                f"{name}.{choice(('id', 'id', 'p', 'p', 'u', 'x'))}"
                for name in (alias, choice(aliases[:place]))
            ]
            self._random.shuffle(sides)
            kind = choice(("JOIN", "INNER JOIN", "LEFT JOIN", "LEFT OUTER JOIN"))
            form = choice(("ON {} = {}", "ON ({} = {})", "ON {} = {} AND {}.x > 1"))
            if self._may(0.2):
                kind = choice((kind, kind, "RIGHT JOIN", "FULL OUTER JOIN", "CROSS JOIN", ","))
                odd = (" OR {}.x = 1", " + 1", " COLLATE NOCASE", " ISNULL", " AND 1, b AS more")
                form = choice((form, "USING (p)", "ON {} IS {}", "ON {} = {}" + choice(odd)))
            text += f" {kind} {self._table()} {alias} {form.format(*sides, alias)}"
        column = f"{aliases[self._may(0.1)]}.{choice(('id', 'id', 'p'))}"
        more = choice(("", "", f" AND {aliases[1]}.x > 1", f" AND {aliases[-1]}.id IS NULL"))
        items = choice(("*", "*", "count(*)", f"{choice(aliases)}.x"))
        values = (self.value(), self.value())
        return Sql(f"SELECT {items} FROM {text} WHERE {column} IN (?, ?){more}", values)

    def _condition(self, table: str) -> tuple[str, tuple[Value, ...]]:
        """A WHERE clause: mostly by a key or an indexed column."""
        terms: list[str] = []
        values: list[Value] = []
        while not terms or self._may(0.2):
            column = self._random.choice(
                ("id", "id", "id", "p", "p", "p", "u", "x", "rowid", f"{table}.id")
            )
            forms = (
                *["{0} = ?"] * 6, "? = {0}", "{0} IN (?, ?)", "({0} = ? AND x > ?)", "x BETWEEN ? AND ?",
                "{0} = 2", "{0} = 'a'", "NOT {0} = ?", "{0} IS ?", "x IN keys", "{0} = ? COLLATE NOCASE",
            )  # fmt: skip
            form = self._random.choice(forms)
            terms.append(form.format(column))
            values += [self.value() for _ in range(form.count("?"))]
        glue = " OR " if self._may(0.1) else " AND "
        return glue.join(terms), tuple(values)

    def write(self) -> Sql:
        """An INSERT, UPDATE or DELETE."""
        verb = self._random.choice((self._insert, self._insert, self._update, self._delete))
        text, values = verb(self._table())
        if self._may(0.1):
            returned = ("id", "*", "x + 1", "(SELECT sum(x) FROM b)")
            text += f" RETURNING {self._random.choice(returned)}"
        return Sql(text, values)

    def _insert(self, table: str) -> Sql:
        choice = self._random.choice
        columns = [c for c in ("id", "p", "u", "x") if self._may(0.4 if c == "id" else 0.7)]
        self._random.shuffle(columns)
        if not columns:
            return Sql(f"INSERT INTO {table} DEFAULT VALUES")
        rows = 1 if self._may(0.8) else 2
        marks = ", ".join([f"({', '.join('?' * len(columns))})"] * rows)
        values = tuple(self.value(column) for column in columns * rows)
        verb = (
            "INSERT"
            if self._may(0.85)
            else choice(("REPLACE", "INSERT OR IGNORE", "INSERT OR REPLACE"))
        )
        if self._may(0.05):
            columns = ["rowid" if column == "id" else column for column in columns]
        text = f"{verb} INTO {table}({', '.join(columns)}) VALUES {marks}"
        if self._may(0.05):
            text += " ON CONFLICT DO NOTHING"
        if self._may(0.05):
            return Sql(f"INSERT INTO {table}(p, x) SELECT id, x FROM {self._table()} WHERE id < 3")
        return Sql(text, values)

    def _update(self, table: str) -> Sql:
        column = self._random.choice(("id", "rowid", "p", "p", "u", "u", "x", "x", "x"))
        forms: tuple[tuple[str, Callable[[], Sequence[Value]]], ...] = (
            *((("?", lambda: [self.value()]),) * 6),
            (f"{column} + 1", list),
            ("NULL", list),
            ("2", list),
            ("?, x = x + 1", lambda: [self.value()]),
            (f"(SELECT max(x) FROM {self._table()})", list),
        )
        form, values = self._random.choice(forms)
        condition, more = self._condition(table)
        how = self._random.choice(("", "", "", "", "", "", " OR IGNORE", " OR REPLACE"))
        text = f"UPDATE{how} {table} SET {column} = {form} WHERE {condition}"
        return Sql(text, (*values(), *more))

    def _delete(self, table: str) -> Sql:
        condition, values = self._condition(table)
        return Sql(f"DELETE FROM {table} WHERE {condition}", values)
