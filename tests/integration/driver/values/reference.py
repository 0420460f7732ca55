"""A local SQLite database (apsw) that provides the expected results."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import apsw
import apsw.ext

from tests.integration.driver.values.queries import Database, Query
from tests.integration.driver.values.values import Value, sortable_row

Columns = list[tuple[str, str | None]]


class QueryResult(NamedTuple):
    """A query's rows and columns, or a failure marker."""

    rows: list[tuple[str, ...]]
    columns: Columns
    failed: bool = False

    def as_bag(self) -> QueryResult:
        return QueryResult(sorted(self.rows), self.columns, self.failed)


FAILED = QueryResult([], [], failed=True)


class Reference:
    """An in-memory reference database."""

    def __init__(self) -> None:
        self.connection = apsw.Connection(":memory:")
        # Allow double-quoted strings as rqlite does. apsw disables them by default.
        self.connection.config(apsw.SQLITE_DBCONFIG_DQS_DML, 1)
        self.connection.config(apsw.SQLITE_DBCONFIG_DQS_DDL, 1)

    def run(self, sql: str, values: Sequence[Value] = ()) -> list[tuple[Value, ...]]:
        rows: list[Any] = self.connection.execute(sql, values).fetchall()
        return rows

    def load(self, made: Database) -> None:
        with self.connection:
            for sql, values in made.statements:
                self.connection.execute(sql, values)

    def result_of(self, query: Query) -> QueryResult:
        try:
            info = apsw.ext.query_info(self.connection, query.dressed)
            rows = [sortable_row(row) for row in self.run(query.sql, query.values)]
        except apsw.Error, UnicodeDecodeError:
            return FAILED
        columns: Columns = [
            (name, declared.lower() if declared else None) for name, declared in info.description
        ]
        return QueryResult(rows, columns)
