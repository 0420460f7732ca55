"""A slow query for the embedded server that fails its test unless something stops it."""

from collections.abc import Iterator

import apsw
import pytest

from tests.support.guard_inputs import SLOW_QUERY

QUERY_TO_STOP = f"SELECT finish(({SLOW_QUERY}))"


@pytest.fixture
def stopped_queries(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let new servers in this process run `QUERY_TO_STOP`, and fail if it finishes."""
    results = []

    def finish(*values: apsw.SQLiteValue) -> None:
        results.append(values)

    def define(connection: apsw.Connection) -> None:
        connection.create_scalar_function("finish", finish, 1)

    monkeypatch.setattr(apsw, "connection_hooks", [*apsw.connection_hooks, define])
    yield
    assert not results, "the query was not stopped"
