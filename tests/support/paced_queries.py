"""A query for the embedded server that lasts about ten seconds on any machine unless it is stopped."""

from __future__ import annotations

import time
from collections.abc import Iterator

import apsw
import pytest

_ROWS = 10_000
_SECONDS_PER_ROW = 0.001
PACED_QUERY = (
    f"WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {_ROWS}) "
    "SELECT max(pace(x)) FROM c"
)
# Begin a program with this to let its server run `PACED_QUERY`.
DEFINE_PACE = f"""
import apsw, time

def pace(row):
    time.sleep({_SECONDS_PER_ROW})
    return row

apsw.connection_hooks.append(lambda opened: opened.create_scalar_function("pace", pace, 1))
"""


@pytest.fixture
def paced_queries(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let new servers in this process run `PACED_QUERY`, and fail if it reaches its last row."""
    seen = set()

    def pace(*values: apsw.SQLiteValue) -> apsw.SQLiteValue:
        [row] = values
        seen.add(row)
        time.sleep(_SECONDS_PER_ROW)
        return row

    def define(connection: apsw.Connection) -> None:
        connection.create_scalar_function("pace", pace, 1)

    monkeypatch.setattr(apsw, "connection_hooks", [*apsw.connection_hooks, define])
    yield
    assert _ROWS not in seen, "the query was not stopped"
