"""`PRAGMA max_page_count` keeps a connection from growing the database."""

from operator import methodcaller

import pytest

from pyrqlite import sqlite3
from tests.support.clients import query
from tests.support.meter import measure
from tests.support.sqlite_oracle import Compare

LARGE = "INSERT INTO log VALUES (zeroblob(2000000))"
COUNT = methodcaller("execute", "SELECT count(*) FROM log")


@pytest.mark.every_case
@pytest.mark.parametrize("isolation_level", ["", None])
@pytest.mark.parametrize(
    "write",
    [
        methodcaller("execute", LARGE),
        methodcaller("execute", f"{LARGE} RETURNING rowid"),
        methodcaller("execute", "INSERT INTO empty VALUES (2000000)"),
        methodcaller("execute", "CREATE TABLE copy AS SELECT zeroblob(2000000)"),
        methodcaller("executemany", "INSERT INTO log VALUES (zeroblob(?))", [[2_000_000]] * 2),
        methodcaller("executescript", LARGE),
    ],
    ids=["insert", "returning", "trigger", "ddl", "batch", "script"],
)
def test_a_write_beyond_the_quota_fails(
    compare: Compare, write: methodcaller, isolation_level: str | None
) -> None:
    def run(connection: sqlite3.Connection) -> None:
        connection.isolation_level = isolation_level
        with connection:
            write(connection).fetchall()

    trigger = """
        CREATE TRIGGER fill AFTER INSERT ON empty BEGIN
            INSERT INTO log VALUES (datetime('now')), (random()), (zeroblob(new.a));
        END"""
    compare(methodcaller("execute", trigger))
    compare(methodcaller("execute", "PRAGMA max_page_count = 100"))
    assert compare(run) == ("OperationalError", "database or disk is full")

    compare(methodcaller("executescript", "INSERT INTO log VALUES ('small')"))
    compare(COUNT)
    compare(methodcaller("execute", "PRAGMA max_page_count = 10000"))
    assert compare(run) is None
    compare(COUNT)


def test_a_full_database_can_shrink_and_reuse_pages(connection: sqlite3.Connection) -> None:
    connection.executescript(f"{LARGE}; {LARGE}")
    connection.executescript("PRAGMA max_page_count = 10; DELETE FROM log")
    connection.executescript(LARGE)
    assert query(connection, "SELECT count(*) FROM log") == [(1,)]


def test_the_largest_quota_costs_nothing(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA max_page_count = 2147483646")
    assert measure(lambda: connection.executescript("DELETE FROM log")).entries == 1


def test_a_failed_write_reports_its_own_error(compare: Compare) -> None:
    compare(methodcaller("execute", "PRAGMA max_page_count = 100"))
    write = methodcaller("executescript", "INSERT INTO log VALUES (json('{'))")
    assert compare(write) == ("OperationalError", "malformed JSON")
