"""A trace has the statements that `sqlite3` reports, with their values and transactions."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from typing import Any

import pytest

from tests.support.sqlite3_comparison import Compare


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
