"""A script under a lowered limit takes few requests, and stops where it does on a file."""

import sqlite3
from typing import Any

import pytest

from tests.support.meter import measure
from tests.support.sqlite_oracle import Compare

pytestmark = [
    pytest.mark.every_case,
    pytest.mark.parametrize("connection", [""], indirect=True),
]

TAGS = "CREATE TABLE tag (name);" + "INSERT INTO tag VALUES ('red');" * 20


@pytest.mark.parametrize("limit", [sqlite3.SQLITE_LIMIT_LENGTH, sqlite3.SQLITE_LIMIT_COLUMN])
def test_statements_are_sent_together(connection: Any, limit: int) -> None:
    connection.setlimit(limit, 1000)
    assert measure(lambda: connection.executescript(TAGS)).entries <= 2


@pytest.mark.parametrize(
    "statement",
    [
        f"INSERT INTO tag VALUES ('{'x' * 2000}')",
        "INSERT INTO tag VALUES (coalesce(1, 2, 3, 4, 5, 6))",
        "SELECT zeroblob(2000)",
    ],
    ids=range(3),
)
def test_script_stops_at_the_limit(compare: Compare, statement: str) -> None:
    def program(database: Any) -> None:
        if "coalesce" in statement:
            database.setlimit(sqlite3.SQLITE_LIMIT_FUNCTION_ARG, 5)
        else:
            database.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 1000)
        copy = "INSERT INTO log SELECT * FROM tag"
        database.executescript(f"{TAGS} {copy}; {statement}; {copy}")

    assert issubclass(compare(program), sqlite3.Error)
