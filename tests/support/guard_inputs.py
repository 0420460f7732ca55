"""Harmless inputs for testing time limits and file validation."""

from collections.abc import Iterator
from contextlib import closing

import apsw
import pytest

# Takes far longer than any time limit in the tests, but ends within seconds if a limit fails.
SLOW_QUERY = (
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 30000000) "
    "SELECT max(x) FROM c"
)
QUERY_TO_STOP = f"SELECT finish(({SLOW_QUERY}))"


def file_that_fails_quick_check() -> bytes:
    """Return a readable database file that has a NULL in a NOT NULL column."""
    with closing(apsw.Connection(":memory:")) as database:
        database.execute("CREATE TABLE t (a); INSERT INTO t VALUES (NULL)")
        database.pragma("writable_schema", True)
        database.execute("UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a NOT NULL)'")
        return database.serialize("main")


@pytest.fixture
def stopped_queries(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let new embedded servers in this process run `QUERY_TO_STOP`, and fail if it finishes."""
    results = []

    def finish(*values: apsw.SQLiteValue) -> None:
        results.append(values)

    def define(connection: apsw.Connection) -> None:
        connection.create_scalar_function("finish", finish, 1)

    monkeypatch.setattr(apsw, "connection_hooks", [*apsw.connection_hooks, define])
    yield
    assert not results, "the query was not stopped"
