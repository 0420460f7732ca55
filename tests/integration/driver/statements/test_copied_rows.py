"""INSERT ... SELECT in a transaction runs on the plan of one row, with SQLite's result."""

import sqlite3
from contextlib import closing
from unittest import mock

import pytest

from pyrqlite._transaction.statements import dispatch
from tests.support.clients import Connect
from tests.support.io_modes import sync_only

io_mode = sync_only

SOURCE = """
    CREATE TABLE owner (id INTEGER PRIMARY KEY);
    INSERT INTO owner VALUES (1);
    CREATE TABLE source (id INTEGER PRIMARY KEY, v);
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 40)
    INSERT INTO source SELECT i, CASE i % 4 WHEN 0 THEN i / 7.0 WHEN 1 THEN x'00' WHEN 2 THEN '1' END
    FROM n;
"""
COPY = "INSERT INTO copy (n, v) SELECT id, v FROM source"


def outcome(connection, sql: str) -> str:
    try:
        cursor = connection.execute(sql)
        result = [cursor.fetchall() if cursor.description else [], cursor.rowcount]
        result += connection.execute("SELECT changes(), last_insert_rowid()").fetchall()
    except Exception as error:
        result = [error.sqlite_errorname]

    result += connection.execute("SELECT n, v FROM copy ORDER BY n").fetchall()
    connection.commit()
    return repr(result + connection.execute("SELECT rowid, * FROM copy ORDER BY n").fetchall())


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("columns", "sql"),
    [
        ("n INTEGER PRIMARY KEY, v", COPY),
        ("n INTEGER PRIMARY KEY, v TEXT", f"{COPY} RETURNING n, v"),
        ("n UNIQUE, v", COPY),
        ("n INTEGER PRIMARY KEY CHECK (n < 30), v", COPY),
        ("n INTEGER PRIMARY KEY, v UNIQUE", COPY),
        ("n INTEGER PRIMARY KEY, v UNIQUE", f"{COPY} WHERE true ON CONFLICT DO NOTHING"),
        ("n INTEGER PRIMARY KEY REFERENCES owner CHECK (n < 30), v", COPY),
    ],
)
def test_result_matches_sqlite(connect: Connect, columns: str, sql: str) -> None:
    script = f"{SOURCE} CREATE TABLE copy ({columns});"
    connect(autocommit=True).executescript(script)

    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(f"PRAGMA foreign_keys = ON; {script}")
        assert outcome(connect(foreign_keys=True), sql) == outcome(plain, sql)


def test_rows_are_not_planned_one_by_one(connect: Connect) -> None:
    connect(autocommit=True).executescript(f"{SOURCE} CREATE TABLE copy (n INTEGER PRIMARY KEY, v)")

    with mock.patch.object(dispatch, "plan", wraps=dispatch.plan) as plan:
        assert connect().execute(COPY).rowcount == 40

    assert max(call.args[0].placeholders.count for call in plan.call_args_list) == 2
