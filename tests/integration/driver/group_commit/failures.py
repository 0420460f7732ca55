"""Writes that succeed or fail in various ways, with plain SQLite as the oracle."""

import sqlite3
from typing import Any

SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n CHECK (n < 1000), parent REFERENCES t);
    CREATE TABLE late (name TEXT, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE pair (a TEXT, b TEXT, n, PRIMARY KEY (a, b)) WITHOUT ROWID;
    CREATE TRIGGER refuse BEFORE INSERT ON late WHEN new.name GLOB '!*' BEGIN SELECT RAISE(ROLLBACK, 'no'); END;
    INSERT INTO t VALUES (1, 'taken', 0, NULL)
"""
# Each statement takes one parameter: an unused name.
SUCCESSES = [
    "INSERT INTO t (name, n) VALUES (?, 1)",
    "INSERT INTO t (name, n) VALUES (?1, 1), (?1 || '+', 2) -- a comment",
    "INSERT INTO late VALUES (?, 1) /* an open comment",
    "INSERT INTO pair VALUES (?, 'b', 0);",
    "INSERT INTO t (name, n) VALUES (?, 1) ON CONFLICT (name) DO UPDATE SET n = 2",
    "INSERT OR IGNORE INTO t (id, name) VALUES (1, ?)",
    "UPDATE t SET n = n - 1 WHERE id = 1 AND name != ?",
    "DELETE FROM t WHERE name = ?",
]
FAILURES = [
    "INSERT INTO t (name) VALUES (?), ('taken')",
    "INSERT INTO t (name, n) VALUES (?, 1000)",
    "INSERT OR ROLLBACK INTO t (name) VALUES (?), ('taken')",
    "INSERT INTO late VALUES ('!' || ?, 1)",
    "INSERT INTO t (id, name) VALUES ('x', ?)",
    "UPDATE t SET n = json_extract(? || '{', '$') WHERE id = 1",
    # These fail only if foreign keys are enforced. The second fails at commit.
    "INSERT INTO t (name, parent) VALUES (?, -5)",
    "INSERT INTO late VALUES (?, -5)",
]
CONTENTS = [
    "SELECT name, n, parent FROM t ORDER BY name",
    "SELECT * FROM late ORDER BY name",
    "SELECT * FROM pair ORDER BY a",
]


def oracle(*, has_keys: bool) -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    connection.executescript(f"PRAGMA foreign_keys = {has_keys}; {SCHEMA}")
    return connection


def outcome(connection: Any, sql: str, name: str) -> Any:
    """Run a write and return (rowcount, lastrowid), or (error class name, message)."""
    try:
        cursor = connection.execute(sql, [name])
    except Exception as error:
        return type(error).__name__, str(error)
    has_rowid = sql.startswith("INSERT") and "pair" not in sql and cursor.rowcount > 0
    return cursor.rowcount, cursor.lastrowid if has_rowid else None
