"""Statements that run in the client see the cluster's schema, and fetch it only if they need it."""

import sqlite3 as standard
from operator import methodcaller
from typing import Any

import pytest

from pyrqlite import Connection
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.meter import measure
from tests.support.sqlite3_comparison import Compare


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT name, type FROM sqlite_schema WHERE tbl_name IN picked ORDER BY name",
        "SELECT name FROM pragma_table_list WHERE name IN picked ORDER BY name",
        "SELECT info.name FROM picked, pragma_table_info(picked.name) AS info ORDER BY 1",
        "PRAGMA table_list(sale)",
    ],
)
def test_query_about_the_schema_of_both_databases(compare: Compare, sql: str) -> None:
    compare(methodcaller("execute", "CREATE TEMP TABLE picked (name)"))
    compare(methodcaller("execute", "INSERT INTO picked VALUES ('sale'), ('picked')"))

    _, rows = compare(methodcaller("execute", sql))

    assert rows


def test_own_foreign_key_setting_needs_no_request(connect: Connect, fake_clock: FakeClock) -> None:
    connection = connect(autocommit=True)
    connection.execute("PRAGMA foreign_keys = OFF")
    connection.execute("CREATE TEMP TABLE node (id INTEGER PRIMARY KEY, parent REFERENCES node)")
    fake_clock.advance(3600)  # the cached schema expires

    cost = measure(lambda: connection.execute("INSERT INTO temp.node VALUES (1, 7)"))

    assert cost.requests == []


def test_function_is_not_folded_if_it_is_an_aggregate(other: Connection) -> None:
    class Count:
        rows = 0

        def step(self, _: object) -> None:
            self.rows += 1

        def finalize(self) -> int:
            return self.rows

    other.create_aggregate("tally", 1, Count)
    other.execute("INSERT INTO t (a) VALUES (1), (2), (3)")

    assert query(other, "SELECT tally(1) FROM t") == [(3,)]


def test_length_guards_are_hidden_from_an_authorizer(compare: Compare) -> None:
    def authorize(action: int, table: str | None, name: str | None, *_: object) -> int:
        if action == standard.SQLITE_FUNCTION and name not in ("hex", "length"):
            return standard.SQLITE_DENY
        return standard.SQLITE_IGNORE if name == "secret" else standard.SQLITE_OK

    def program(connection: Any) -> None:
        connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000)
        connection.set_authorizer(authorize)

    compare(program)
    sql = "SELECT secret, length(hex(? || id)) FROM customer WHERE id = '9d'"

    assert compare(methodcaller("execute", sql, ["x"]))[1] == [(None, 6)]
    assert compare(methodcaller("execute", sql, ["x" * 600]))[0] == "DataError"
