"""Statements that change the state of a single server connection are rejected."""

import pytest

from pyrqlite._sql.local_effects import refuse
from pyrqlite._sql.statement import parse
from pyrqlite.errors import InvalidStatementError, NotSupportedError


@pytest.mark.parametrize(
    "sql",
    [
        "ATTACH 'x.db' AS x",
        "DETACH x",
        "CREATE TEMP TABLE x(a)",
        "CREATE TEMPORARY VIEW x AS SELECT 1",
        "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE TABLE temp.x(a)",
        'CREATE TABLE IF NOT EXISTS "Temp".x(a)',
        "DROP TABLE temp.x",
        "INSERT INTO t SELECT 1 FROM t, temp.x",
        "CREATE TEMP TABLE x(a) OF TOMORROW",
        "INSERT INTO temp.x VALUES (1)",
        "UPDATE OR IGNORE temp.x SET a = 1",
        "DELETE FROM temp.x",
        "INSERT INTO t SELECT * FROM temp.x",
        "INSERT INTO t SELECT 1 FROM t JOIN [temp].x",
    ],
)
def test_refused(sql: str) -> None:
    with pytest.raises(NotSupportedError, match=r"one database|only in the client|over rqlite"):
        refuse(parse(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE temp(temp)",
        "INSERT INTO main.temp SELECT temp.temp FROM t AS temp",
        "UPDATE temp SET temp = temp.temp + 1",
        "SELECT * FROM temp.sqlite_schema",
        "INSERT INTO t VALUES ('temp.x')",
        "PRAGMA table_info(t)",
    ],
)
def test_not_refused(sql: str) -> None:
    refuse(parse(sql))


def test_a_pragma_with_wrong_syntax_is_not_sent() -> None:
    with pytest.raises(InvalidStatementError, match='near "x": syntax error'):
        refuse(parse("PRAGMA user_version = 1 x"))
