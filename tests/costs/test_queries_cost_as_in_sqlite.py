"""A query takes the steps that it takes in SQLite, a constant more, and a constant for each row of its result."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pprint import pformat

import pytest

from tests.costs.query_steps import SPREADS, compare
from tests.costs.steps import CountedServer, counted_server
from tests.support.recorded_queries import Query

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, g INT, a INT)",
    "CREATE INDEX pair ON t (g, a)",
    "CREATE TABLE u (id TEXT PRIMARY KEY, t INT REFERENCES t, b) WITHOUT ROWID",
    "CREATE VIEW top AS SELECT max(a) AS a FROM t",
    "CREATE VIEW size AS SELECT count(*) AS n FROM u",
    "CREATE VIEW sums AS SELECT g, sum(a) AS s FROM t GROUP BY g",
    "CREATE VIRTUAL TABLE f USING fts5(x)",
)
AGGREGATES = [
    "SELECT max(id) FROM t",
    "SELECT min(id) FROM u",
    "SELECT count(*) FROM t",
    "SELECT a, max(id) FROM t",
    "SELECT coalesce(max(a), 0) + 1 FROM t",
    "SELECT * FROM top",
    "SELECT n FROM size",
    "SELECT max(id) FROM t UNION ALL SELECT count(*) FROM u",
    "WITH m AS (SELECT max(id) AS id FROM t) SELECT * FROM m",
]


@pytest.fixture(scope="module")
def counted() -> Iterator[CountedServer]:
    with counted_server() as server:
        yield server


def check(server: CountedServer, queries: Sequence[Query], share: float = 1) -> None:
    """Assert the bound. Plain SQLite must be able to run this `share` of the queries."""
    found = [each for spread in SPREADS.values() for each in compare(server, queries, spread)]
    faults = [each for each in found if not each.is_within_bound]
    assert not faults, pformat([each._asdict() for each in faults[:5]])
    assert len({each.query for each in found}) >= share * len(set(queries)) > 0


def test_aggregates_keep_their_shortcuts(counted: CountedServer) -> None:
    check(counted, [Query(SCHEMA, sql) for sql in AGGREGATES])


def test_a_scan_is_noticed_in_each_way(
    counted: CountedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._plan.packing.packed_query._OUTER_TRUE", "1")
    found = compare(counted, [Query(SCHEMA, "SELECT max(id) AS slow FROM t")], SPREADS["distinct"])
    faults = [each.way for each in found if not each.is_within_bound]
    assert faults == ["autocommit", "stream", "transaction", "validation"]
