"""Steps that tests run on both `pyrqlite.sqlite3` and SQLite."""

import itertools
import re
from typing import Any

from tests.support.sqlite_oracle import Compare


class Sum:
    def __init__(self) -> None:
        self.total = 0

    def step(self, value: int) -> None:
        self.total += value

    def inverse(self, value: int) -> None:
        self.total -= value

    def value(self) -> int:
        return self.total

    finalize = value


def define(connection: Any) -> None:
    connection.create_function("shout", 1, lambda text: text and text.upper())
    connection.create_function("pure", 1, lambda text: text.lower(), deterministic=True)
    connection.create_function("kinds", -1, lambda *values: repr(values))
    connection.create_function("regexp", 2, lambda pattern, text: bool(re.search(pattern, text)))
    connection.create_function("upper", 1, lambda text: f"<{text}>")
    connection.create_function("fails", 1, lambda value: 1 / 0)
    connection.create_function("counter", 0, itertools.count().__next__)
    connection.create_function("unfit", 0, object)
    connection.create_aggregate("added", 1, Sum)
    connection.create_window_function("running", 1, Sum)
    connection.create_collation("backwards", lambda a, b: (a < b) - (a > b))


def run_all(compare: Compare, script: str) -> None:
    """Compare each statement's rows, counts and error, and whether a transaction is open after it."""
    for sql in filter(str.strip, script.split("\n")):

        def run(connection: Any, sql: str = sql) -> Any:
            cursor = connection.execute(sql)
            names, rows = [column[0] for column in cursor.description or ()], cursor.fetchall()
            return names, rows, cursor.rowcount if cursor.description is None else None

        compare(run)
        compare(lambda connection: connection.in_transaction)
