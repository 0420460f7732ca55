"""Planning visits each view, and each table of a cascade, only a few times."""

import apsw
import pytest

from pyrqlite._plan.binding.used_tables import used_tables
from pyrqlite._plan.determinism.row_order.tied_queries import find_ties
from pyrqlite._plan.sandboxing.sandbox_plan import plan_sandbox
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.meter import calls_of
from tests.support.sqlite_oracle import schema_of

pytestmark = pytest.mark.main


def chain(first: str, step: str, count: int) -> Schema:
    sqlite = apsw.Connection(":memory:")
    sqlite.pragma("foreign_keys", True)
    sqlite.execute(first)
    for n in range(count):
        sqlite.execute(step.format(this=n + 1, previous=n))
    return schema_of(sqlite)


def views_read_twice(count: int) -> Schema:
    return chain(
        "CREATE TABLE item (id INTEGER PRIMARY KEY, name); CREATE VIEW v0 AS SELECT * FROM item",
        "CREATE VIEW v{this} AS SELECT a.* FROM v{previous} a JOIN v{previous} b USING (id)",
        count,
    )


def test_rows_of_a_view_are_fetched_once() -> None:
    plan = plan_sandbox(parse("SELECT * FROM v5"), views_read_twice(5), frozenset())
    assert [scan.layout.name for scan in plan.scans] == ["item"]


def test_order_of_a_view_is_analyzed_once() -> None:
    def cost(count: int) -> int:
        schema = views_read_twice(count)
        statement = parse(f"INSERT INTO item (name) SELECT name FROM v{count}")
        return calls_of(lambda: find_ties(statement.tree, schema))

    cost(1)
    assert cost(6) < 4 * cost(3)


def test_long_cascade() -> None:
    def cost(count: int) -> int:
        schema = chain(
            "CREATE TABLE t0 (id INTEGER PRIMARY KEY)",
            "CREATE TABLE t{this} (id INTEGER PRIMARY KEY REFERENCES t{previous} ON DELETE CASCADE)",
            count,
        )
        statement = parse("DELETE FROM t0")
        calls = calls_of(lambda: used_tables(statement, schema))

        used = used_tables(statement, schema)
        assert used is not None
        assert len(used.written) == count + 1
        return calls

    cost(1)
    assert cost(60) < 4 * cost(20)
