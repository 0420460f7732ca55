"""A trace has the statements that `sqlite3` reports, with their values and transactions."""

import sqlite3
from contextlib import suppress
from typing import Any

import pytest

import pyrqlite.sqlite3
from tests.support.sqlite_oracle import Compare

pytestmark = pytest.mark.main


@pytest.mark.parametrize("isolation_level", ["", "IMMEDIATE", None])
def test_as_on_a_file(compare: Compare, isolation_level: str | None) -> None:
    def journal_of(connection: Any) -> list[str]:
        journal: list[str] = []
        connection.isolation_level = isolation_level
        connection.set_trace_callback(journal.append)

        connection.execute("/* ? */ INSERT INTO log VALUES (?);", ["it's ?"])
        connection.rollback()
        connection.commit()
        with suppress(sqlite3.OperationalError):
            connection.execute("INSERT INTO missing VALUES (1)")

        with connection:
            values = [1.5, b"\0\xff", None, -7]
            connection.executemany("INSERT INTO log VALUES (:v)", ({"v": v} for v in values))
        with suppress(sqlite3.IntegrityError):
            connection.execute("UPDATE sale SET price = ?", [-1])
        connection.executescript("DELETE FROM log;CREATE TABLE note (text);")
        return journal

    compare(journal_of)


def test_values_after_for_update(connection: pyrqlite.sqlite3.Connection) -> None:
    journal: list[str] = []
    connection.set_trace_callback(journal.append)

    sql = "DELETE FROM sale WHERE price IN (SELECT price FROM sale FOR UPDATE) AND price = ?"
    connection.execute(sql, [7])
    assert journal[-1] == sql.replace("?", "7")


def test_explicit_begin_and_restricted_script(compare: Compare) -> None:
    def journal_of(connection: Any) -> list[str]:
        journal: list[str] = []
        connection.setlimit(sqlite3.SQLITE_LIMIT_COLUMN, 100)
        connection.set_trace_callback(journal.append)

        connection.execute("BEGIN")
        with suppress(sqlite3.ProgrammingError):
            connection.execute("INSERT INTO log VALUES (?)", [object()])
        connection.executescript("DELETE FROM log;DELETE FROM empty;")
        return [sql.removesuffix(";") for sql in journal]

    assert compare(journal_of) == ["BEGIN", "COMMIT", "DELETE FROM log", "DELETE FROM empty"]
