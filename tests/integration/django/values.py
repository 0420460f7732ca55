"""Evaluate SQL expressions on the embedded server."""

from collections.abc import Sequence
from typing import Any

from django.db.backends.sqlite3.base import FORMAT_QMARK_REGEX

import pyrqlite


class Evaluator:
    """Evaluates the backend's SQL templates with given values."""

    def __init__(self) -> None:
        self._connection = pyrqlite.connect(
            ":memory:", autocommit=True, embedded={"extensions": True}
        )

    def value(self, sql: str, parameters: Sequence[object]) -> Any:
        """Evaluate `sql`, in which `%s` is a parameter and `%%` is a literal percent sign."""
        text = FORMAT_QMARK_REGEX.sub("?", sql).replace("%%", "%")
        return self._connection.execute(f"SELECT {text}", list(parameters)).fetchone()[0]

    def of_columns(self, sql: str, values: Sequence[object]) -> Any:
        """Evaluate `sql`, in which `{a}`, `{b}`, ... are columns containing `values`."""
        names = "abcdef"[: len(values)]
        columns = ", ".join(f"? AS {name}" for name in names)
        for name in names:
            sql = sql.replace(f"{{{name}}}", f"t.{name}")
        text = sql.replace("%%", "%")
        query = f"SELECT {text} FROM (SELECT {columns}) AS t"
        return self._connection.execute(query, list(values)).fetchone()[0]

    def over_rows(self, sql: str, values: Sequence[object]) -> Any:
        """Evaluate the aggregate `sql` over a column `x` that has one row per value."""
        self._connection.execute("DROP TABLE IF EXISTS given")
        self._connection.execute("CREATE TABLE given (x)")
        self._connection.executemany("INSERT INTO given VALUES (?)", [(v,) for v in values])
        text = sql.replace("%%", "%")
        return self._connection.execute(f"SELECT {text} FROM given").fetchone()[0]

    def close(self) -> None:
        self._connection.close()
