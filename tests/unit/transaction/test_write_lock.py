"""Every transaction sent to the server begins with a write.

Otherwise SQLite would fail instead of waiting when another process holds a lock.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._sql.statement import parse, split
from pyrqlite._transport.sans_io import Request
from tests.support.meter import Counting, count_requests

SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT UNIQUE);
CREATE TABLE numbered (id INTEGER PRIMARY KEY AUTOINCREMENT, a);
CREATE TABLE k (key TEXT PRIMARY KEY, a) WITHOUT ROWID;
CREATE VIEW v AS SELECT a FROM t;
CREATE TRIGGER v_insert INSTEAD OF INSERT ON v BEGIN INSERT INTO t(a) VALUES (new.a); END;
INSERT INTO t VALUES (1, 1, 'one');
"""
WRITES = ("INSERT", "UPDATE", "DELETE", "REPLACE")
STATEMENTS = (
    "INSERT INTO t(a) VALUES (2)",
    "insert into t(a) values (2) returning *",
    "/* first */ INSERT INTO t(a) VALUES (2)",
    "INSERT OR IGNORE INTO t VALUES (1, 1, 'one')",
    "REPLACE INTO t VALUES (1, 2, 'two')",
    "INSERT INTO numbered(a) VALUES (1), (2)",
    "INSERT INTO k VALUES ('a', 1) ON CONFLICT DO NOTHING",
    "INSERT INTO v VALUES (5)",
    "WITH n(i) AS (VALUES (7)) INSERT INTO t(a) SELECT i FROM n ORDER BY i",
    "WITH n(i) AS (VALUES (1)) DELETE FROM t WHERE id IN n",
    "UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a",
    "UPDATE t SET a = 5",
    "DELETE FROM t WHERE id = 17",
    "CREATE TABLE IF NOT EXISTS t (a)",
    "CREATE TABLE copied AS SELECT * FROM t",
    "CREATE INDEX IF NOT EXISTS by_a ON t(a)",
    "DROP TABLE IF EXISTS missing",
    "ALTER TABLE t ADD COLUMN c",
    "PRAGMA user_version = 3",
    "ANALYZE",
    "REINDEX t",
    "SELECT * FROM t WHERE id = 1",
    "SELECT * FROM t WHERE id = 1 FOR UPDATE",
    "EXPLAIN SELECT * FROM t",
)


def write_many(connection: Connection) -> None:
    connection.executemany("INSERT INTO numbered(a) VALUES (?)", [(1,), (2,)])
    connection.executemany("UPDATE t SET a = ? WHERE id = ?", [(1, 1), (2, 1)])


def script(connection: Connection) -> None:
    connection.executescript("DROP TABLE IF EXISTS missing; SELECT 1; DELETE FROM t")


def define_and_look(connection: Connection) -> None:
    connection.execute("CREATE TABLE IF NOT EXISTS fresh(id INTEGER PRIMARY KEY, a)")
    connection.execute("INSERT INTO fresh(a) VALUES (1)")
    assert connection.execute("SELECT * FROM fresh").fetchall() == [(1, 1)]


def undo(connection: Connection) -> None:
    connection.execute("SAVEPOINT one")
    connection.execute("INSERT INTO t(a) VALUES (3)")
    connection.execute("ROLLBACK TO one")


def fail(connection: Connection) -> None:
    with pytest.raises(pyrqlite.IntegrityError):
        connection.execute("INSERT INTO t(b) VALUES ('one')")


def pipeline(connection: Connection) -> None:
    with connection.pipeline():
        connection.execute("CREATE TABLE IF NOT EXISTS t(a)")
        connection.execute("INSERT INTO t(a) VALUES (3)")


def lock(connection: Connection) -> None:
    connection.lock("a name")
    connection.execute("UPDATE t SET a = 6 WHERE id = 1")


@pytest.fixture(params=[False, True], ids=["once", "exactly_once"])
def connection(request: pytest.FixtureRequest) -> Iterator[Connection]:
    """A connection to a private database, in or about to begin a transaction."""
    options: dict[str, Any] = {"exactly_once": request.param, "autocommit": False}
    with closing(pyrqlite.connect(":memory:", **options)) as connection:
        connection.executescript(SCHEMA)
        yield connection
        connection.rollback()


def expect_writes_first(carried: Counting) -> None:
    sent = [request for request in carried.requests if _is_transaction(request)]
    assert sent
    for request in sent:
        first = json.loads(request.body or b"")[0]
        text = first if isinstance(first, str) else first[0]
        # SQL after a COMMIT in the same wire statement holds the lock from the start.
        statements = split(text.removesuffix("COMMIT; BEGIN IMMEDIATE"))
        assert statements
        assert all(parse(statement).verb in WRITES for statement in statements), request.target


def _is_transaction(request: Request) -> bool:
    path, _, flags = request.target.partition("?")
    return path in ("/db/execute", "/db/request") and "transaction" in flags.split("&")


@pytest.mark.parametrize("sql", STATEMENTS)
def test_statements(connection: Connection, sql: str) -> None:
    carried = count_requests(connection)
    connection.execute(sql)
    connection.execute("INSERT INTO k VALUES ('x', 1)")
    connection.commit()
    expect_writes_first(carried)


@pytest.mark.parametrize(
    "sql", [sql for sql in STATEMENTS if not sql.startswith(("SELECT", "EXPLAIN"))]
)
def test_autocommit_statements(connection: Connection, sql: str) -> None:
    connection.autocommit = True
    # After a real change, even DDL that changes nothing is sent as a write.
    connection.execute("CREATE TABLE added (a)")
    connection.execute("DROP TABLE IF EXISTS added")

    carried = count_requests(connection)
    connection.execute(sql)
    expect_writes_first(carried)


@pytest.mark.parametrize("run", [write_many, script, define_and_look, undo, fail, pipeline, lock])
def test_transactions(connection: Connection, run: Callable[[Connection], None]) -> None:
    carried = count_requests(connection)
    run(connection)
    connection.execute("DROP TABLE IF EXISTS missing")
    connection.commit()
    expect_writes_first(carried)
