"""The driver adds only a constant number of VM steps per query and per result row."""

import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from pprint import pformat
from random import Random

import pytest

from tests import ROOT
from tests.integration.driver.costs.database_pair import CountedServer, counted_server
from tests.integration.driver.costs.query_steps import SPREADS, compare
from tests.support.generators.schemas import random_schema
from tests.support.generators.statements import Statements
from tests.support.isolation import PROXY_VARIABLES
from tests.support.upstream_suites import VARIABLE, RecordedQuery, recorded_queries

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, g INT, a INT)",
    "CREATE INDEX pair ON t (g, a)",
    "CREATE TABLE u (id TEXT PRIMARY KEY, t INT REFERENCES t, b TEXT COLLATE NOCASE) WITHOUT ROWID",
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
OTHER_SHORTCUTS = [
    "SELECT min(a) FROM t WHERE g = 1",
    "SELECT (SELECT max(id) FROM t), (SELECT count(*) FROM t)",
    "SELECT * FROM t WHERE id = (SELECT max(id) FROM t)",
    "SELECT * FROM t ORDER BY a DESC LIMIT 5",
    "SELECT * FROM t ORDER BY a + 1",
    "SELECT * FROM t WHERE a < 2 OR id = 77",
    "SELECT DISTINCT g FROM t",
    "SELECT count(DISTINCT g) FROM t",
    "SELECT a FROM t UNION SELECT id FROM t ORDER BY 1 LIMIT 5",
    "SELECT a FROM t UNION ALL SELECT id FROM t ORDER BY 1 LIMIT 5",
    "SELECT a FROM t UNION SELECT g FROM t",
    "SELECT a FROM t UNION SELECT g FROM t LIMIT 5",
    "SELECT * FROM t WHERE a < 0 UNION SELECT * FROM t WHERE g < 0 LIMIT 1",
    "SELECT count(*) FROM u LEFT JOIN u AS v ON u.b = v.id WHERE u.id = '1'",
    "SELECT a FROM t EXCEPT SELECT id FROM t",
    "SELECT a FROM t EXCEPT SELECT id FROM t ORDER BY 1",
    "SELECT a FROM t INTERSECT SELECT t FROM u LIMIT 1",
    "VALUES ((SELECT sum(a) FROM t))",
    "SELECT * FROM sums WHERE g = 2",
    "SELECT * FROM t JOIN sums USING (g) WHERE id = 1",
    "WITH m AS MATERIALIZED (SELECT g, count(*) FROM t GROUP BY g) SELECT * FROM m",
    "SELECT id, row_number() OVER (ORDER BY id) FROM t LIMIT 5",
    "SELECT count(*) FROM (SELECT * FROM t LIMIT 10)",
    "SELECT (SELECT sum(a) FROM t o WHERE o.id > t.id) FROM t WHERE id < 3",
    "SELECT (SELECT sum(a) FROM t o WHERE o.id > t.id) FROM t WHERE id < 3 ORDER BY 1",
    "SELECT * FROM (SELECT g FROM t ORDER BY a + 1) LIMIT 2",
    "SELECT t.a FROM t LEFT JOIN u ON u.t = t.id WHERE t.id = 1 LIMIT 1",
    "SELECT rowid FROM f WHERE f MATCH '2' ORDER BY rank",
]

DJANGO = "tests.conformance.django_suite"
SQLALCHEMY = "pytest tests/conformance/sqlalchemy_suite/test_suite.py"
SQLALCHEMY_ORM = "tests.conformance.sqlalchemy_suite.upstream sqlalchemy"
# The arguments of `python -m`.
SUITES = {
    "django_queries": f"{DJANGO} queries lookup ordering",
    "django_aggregates": f"{DJANGO} aggregation aggregation_regress annotations",
    "django_expressions": f"{DJANGO} expressions expressions_window",
    "django_relations": f"{DJANGO} prefetch_related select_related filtered_relation composite_pk",
    "sqlalchemy_core": SQLALCHEMY,
    "sqlalchemy_orm": f"{SQLALCHEMY_ORM} test/orm/test_query.py test/orm/test_eager_relations.py",
}


@pytest.fixture(scope="module")
def counting_server() -> Iterator[CountedServer]:
    with counted_server() as server:
        yield server


def check(server: CountedServer, queries: Sequence[RecordedQuery], share: float = 1) -> None:
    """Assert the bound on VM steps. At least `share` of the queries must run in plain SQLite."""
    found = [
        comparison for spread in SPREADS.values() for comparison in compare(server, queries, spread)
    ]
    faults = [comparison for comparison in found if not comparison.is_within_bound]
    assert not faults, pformat([fault._asdict() for fault in faults[:5]])
    assert len({comparison.query for comparison in found}) >= share * len(set(queries)) > 0


def test_aggregates_keep_their_shortcuts(counting_server: CountedServer) -> None:
    check(counting_server, [RecordedQuery(SCHEMA, sql) for sql in AGGREGATES])


def test_added_scan_is_detected_in_each_execution_mode(
    counting_server: CountedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._plan.packing.packed_query._OUTER_TRUE", "1")
    found = compare(
        counting_server,
        [RecordedQuery(SCHEMA, "SELECT max(id) AS slow FROM t")],
        SPREADS["distinct"],
    )
    faults = [comparison.mode for comparison in found if not comparison.is_within_bound]
    assert faults == ["autocommit", "stream", "transaction", "validation"]


@pytest.mark.slow
def test_other_shortcuts_are_kept(counting_server: CountedServer) -> None:
    check(counting_server, [RecordedQuery(SCHEMA, sql) for sql in OTHER_SHORTCUTS])


def generated_queries(seed: int) -> Iterator[RecordedQuery]:
    random = Random(seed)
    schema = random_schema(random)
    # Triggers would reject the generated rows, and queries do not fire them.
    definitions = tuple(sql for sql in schema.statements if "TRIGGER" not in sql)
    statements = Statements(random, schema)
    for rule in ["<read>", "<read>", "<rare_read>", "<join>", "<first>"] * 4:
        statements.turn_to_any_table()
        step = statements.step(rule, random.choice(["?", "literal"]))
        yield RecordedQuery(definitions, step.sql, step.parameters)


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.slow
def test_model_checker_queries(counting_server: CountedServer, seed: int) -> None:
    check(counting_server, list(generated_queries(seed)), share=0.8)


@pytest.mark.parametrize("suite", SUITES)
@pytest.mark.slow
def test_orm_queries(
    counting_server: CountedServer, suite: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {**PROXY_VARIABLES, VARIABLE: str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    arguments = SUITES[suite].split()
    subprocess.run([sys.executable, "-m", *arguments], cwd=ROOT, check=True)
    queries = recorded_queries(tmp_path)
    check(counting_server, queries, share=0.8)
