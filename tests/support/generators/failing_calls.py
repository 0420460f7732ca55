"""Generate batches and scripts for a small shop, many of which fail half way."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any

SCHEMA = """
DROP TABLE IF EXISTS line; DROP TABLE IF EXISTS item; DROP TABLE IF EXISTS ticket;
DROP TABLE IF EXISTS audit; DROP TABLE IF EXISTS extra; DROP TABLE IF EXISTS note;
PRAGMA user_version = 0;
CREATE TABLE item (id INTEGER PRIMARY KEY, code UNIQUE, stock NOT NULL CHECK (stock < 50));
CREATE TABLE line (item REFERENCES item (code) ON DELETE CASCADE, amount);
CREATE TABLE ticket (number UNIQUE ON CONFLICT ROLLBACK, owner NOT NULL ON CONFLICT IGNORE);
CREATE TABLE audit (what);
CREATE TABLE note (body);
INSERT INTO item VALUES (1, 1, 1), (2, 2, 20), (3, 3, 40);
INSERT INTO ticket VALUES (1, 1), (2, 2);
INSERT INTO note VALUES ('{}'), ('[]');
CREATE TRIGGER sold AFTER INSERT ON line BEGIN
    INSERT INTO audit VALUES (new.amount);
    SELECT RAISE(ABORT, 'unlucky') WHERE new.amount = 13;
    SELECT RAISE(ROLLBACK, 'suspicious') WHERE new.amount = 17;
END;
"""
TEMP_TABLE = "CREATE TEMP TABLE IF NOT EXISTS basket (code UNIQUE, amount CHECK (amount < 19))"

# Each write has two parameters.
_WRITES = [
    "INSERT INTO item (code, stock) VALUES (?, ?)",
    "INSERT INTO item (code, stock) VALUES (?, ?)",
    "INSERT OR IGNORE INTO item (code, stock) VALUES (?, ? * 3)",
    "INSERT OR REPLACE INTO item (code, stock) VALUES (?, ? * 3)",
    "INSERT OR ROLLBACK INTO item (code, stock) VALUES (?, ?)",
    "INSERT INTO item (code, stock) VALUES (?, ?) "
    "ON CONFLICT (code) DO UPDATE SET stock = stock + excluded.stock",
    "WITH new AS (SELECT ?, ?) INSERT INTO item (code, stock) SELECT * FROM new",
    "UPDATE item SET stock = stock + ?2 WHERE code = ?1 % 4",
    "DELETE FROM item WHERE code = ? AND stock > ?",
    "INSERT INTO line VALUES (? % 5, ?)",
    "INSERT INTO line VALUES (? % 3 + 1, ?)",
    "INSERT INTO ticket VALUES (?, ?)",
    "INSERT INTO note VALUES (json(iif(? = 7, '{', ?)))",
    "INSERT INTO extra VALUES (?, ?)",
    "INSERT INTO basket VALUES (?, ?)",
    "INSERT INTO audit VALUES (inverse(? % 9) + ?)",
]
_SCRIPT_STATEMENTS = [
    "CREATE TABLE extra (a UNIQUE, b)",
    "CREATE TABLE IF NOT EXISTS extra (a UNIQUE, b)",
    "CREATE UNIQUE INDEX one_line ON line (item)",
    "ALTER TABLE item ADD price",
    "ALTER TABLE item ADD stock",
    "UPDATE note SET body = '{' WHERE body = '[]'",
    "SELECT json(body) FROM note",
    "INSERT INTO audit VALUE (1)",
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys = OFF",
    "PRAGMA user_version = 7",
    "PRAGMA recursive_triggers = ON",
    "PRAGMA query_only = OFF",
    "PRAGMA busy_timeout = 4321",
    TEMP_TABLE,
    "INSERT INTO item (code, stock) SELECT code, amount FROM basket ORDER BY rowid",
]
_CONTROL = ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT a", "ROLLBACK TO a", "RELEASE a", "VACUUM"]
# The driver may merge consecutive INSERTs.
_RUNS = [1, 1, 1, 4]
# For an invalid first value, `sqlite3` would repeat the connection's previous error.
_BAD_ROWS: list[Any] = [(1,), (1, 2**70), (1, object), (9, None)]


@dataclass
class Batch:
    """A call of `executemany`. `source` says how it gets its rows."""

    sql: str
    rows: list[Any]
    source: str

    def run(self, connection: Any) -> None:
        if self.source == "list":
            connection.executemany(self.sql, self.rows)
        elif self.source.startswith("retry"):
            rows = iter(self.rows) if self.source == "retry_list" else self._generate(connection)
            with suppress(Exception):
                connection.executemany(self.sql, rows)
            connection.executemany(self.sql, rows)
        else:
            connection.executemany(self.sql, self._generate(connection))

    def _generate(self, connection: Any) -> Iterator[Any]:
        for row in self.rows:
            if self.source == "lookup" and len(row) == 2:
                [(count,)] = connection.execute("SELECT count(*) FROM item, audit").fetchall()
                row = (row[0], count)
            yield row
        if self.source == "raising":
            raise ValueError("a line cannot be parsed")


@dataclass
class Script:
    """A call of `executescript`."""

    statements: list[str]

    def run(self, connection: Any) -> None:
        connection.executescript(";\n".join(self.statements))


def batch(random: Random) -> Batch:
    sql = random.choice(_WRITES)
    rows: list[Any] = [_row(random) for _ in range(random.randrange(9))]
    if random.random() < 0.15:
        rows.insert(random.randint(0, len(rows)), random.choice(_BAD_ROWS))

    sources = ["list", "list", "generator", "raising", "lookup"]
    # After a rollback, the driver refuses a retry.
    if not any(word in sql for word in ("ROLLBACK", "ticket", "line")):
        sources += ["retry_list", "retry_generator"]
    return Batch(sql, [_row(random), *rows], random.choice(sources))


def script(random: Random, *, has_control: bool) -> Script:
    statements = []
    for _ in range(random.randint(1, 7)):
        if random.random() < 0.35:
            statements.append(random.choice(_SCRIPT_STATEMENTS))
        else:
            write = random.choice(_WRITES)
            statements += [_with_values(write, _row(random)) for _ in range(random.choice(_RUNS))]

    if has_control and random.random() < 0.4:
        begin = random.randrange(len(statements))
        statements.insert(random.randint(begin, len(statements)), "COMMIT")
        statements.insert(begin, random.choice(["BEGIN", "BEGIN IMMEDIATE"]))
    while has_control and random.random() < 0.25:
        statements.insert(random.randint(0, len(statements)), random.choice(_CONTROL))
    return Script(statements)


def _row(random: Random) -> tuple[int, int]:
    return random.randrange(1, 20), random.randrange(20)


def _with_values(sql: str, row: tuple[int, int]) -> str:
    first, second = map(str, row)
    sql = sql.replace("?1", first).replace("?2", second)
    return sql.replace("?", first, 1).replace("?", second, 1)
