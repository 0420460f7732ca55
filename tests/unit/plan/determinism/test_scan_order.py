"""The planner that a process shares survives interrupts, other callers and server extensions."""

import json

import apsw
import pytest

from pyrqlite._plan.determinism.row_order.scan_order import (
    ServerPlanner,
    StandaloneQuery,
    alias_edits,
    scan_orders,
)
from pyrqlite._plan.determinism.row_order.tied_queries import find_ties
from pyrqlite._plan.plan import WritePlan
from pyrqlite._sql.planner_statistics import Statistics
from pyrqlite._sql.statement import parse
from pyrqlite._sql.text_edits import splice
from pyrqlite.types import Value
from tests.support.interrupts import interrupts, switches
from tests.support.sqlite_oracle import schema_from, schema_of

DATABASE = apsw.Connection(":memory:")
DATABASE.create_scalar_function("server_function", lambda *_: 0, deterministic=True)
DATABASE.create_collation("server_collation", lambda *_: 0)
DATABASE.execute("""
CREATE TABLE job (id TEXT NOT NULL PRIMARY KEY, state, due, name);
CREATE INDEX by_state ON job (state);
CREATE INDEX by_due ON job (due);
CREATE INDEX by_name ON job (server_function(name), name COLLATE server_collation);
PRAGMA writable_schema = ON;
INSERT INTO sqlite_schema VALUES ('table', 'near', 'near', 0, 'CREATE VIRTUAL TABLE near USING server_module');
PRAGMA writable_schema = RESET;
""")
SCHEMA = schema_of(DATABASE)
SERVER = ServerPlanner(Statistics('[["job", "by_state", "900 900"], ["job", "by_due", "900 1"]]'))
DELETE = "DELETE FROM job WHERE id IN (SELECT id FROM job WHERE {} LIMIT 1)"
BATCH = parse(DELETE.format("state = 1 AND due BETWEEN 1 AND 5 ORDER BY name"))
QUERIES = [StandaloneQuery(tied, BATCH) for tied in find_ties(BATCH.tree, SCHEMA)]


def expect_index(name: str = "by_due", server: ServerPlanner = SERVER) -> None:
    [order] = scan_orders(QUERIES, (), SCHEMA, server)
    assert [loop.btree for loop in order or ()] == [name]


def planned(where: str, *values: Value) -> WritePlan:
    return WritePlan(parse(DELETE.format(where)), SCHEMA).in_scan_order([values], SERVER)


def test_correlated_query_with_an_automatic_index_is_not_sorted() -> None:
    database = apsw.Connection(":memory:")
    database.execute("CREATE TABLE team (kind, best); CREATE TABLE player (kind, name, age)")
    database.execute("CREATE INDEX by_age ON player (age)")
    server = ServerPlanner(Statistics('[["team", null, "900"], ["player", "by_age", "900 1"]]'))
    update = parse("UPDATE team SET best = (SELECT name FROM player WHERE kind = team.kind)")

    plan = WritePlan(update, schema_of(database))
    assert plan.in_scan_order([()], server).has_open_ties
    assert not plan.in_scan_order([()], ServerPlanner()).has_open_ties


@pytest.mark.parametrize(
    ("query", "tie_breaker"),
    [
        (
            "SELECT name, age, note FROM player WHERE kind = team.kind ORDER BY age + 0",
            "player.name",
        ),
        ("SELECT * FROM rival WHERE kind = team.kind ORDER BY age + 0", "rival.name"),
        ("SELECT name, 1, 2 FROM player WHERE kind = team.kind UNION ALL SELECT 1, 2, 3", None),
    ],
)
def test_automatic_index_breaks_the_ties_of_a_sorted_query(query, tie_breaker):
    schema = schema_from("""
        CREATE TABLE team (kind, a, b, c);
        CREATE TABLE player (kind, name, age, note);
        CREATE TABLE rival (kind, name, age);
    """)
    rows = [[table, None, "900"] for table in ("team", "player", "rival")]
    update = WritePlan(parse(f"UPDATE team SET (a, b, c) = ({query})"), schema)

    plan = update.in_scan_order([()], ServerPlanner(Statistics(json.dumps(rows))))

    text = plan.constants.statement.text.replace('"', "")
    if tie_breaker is None:
        assert text == update.statement.text
    else:
        assert f"ORDER BY age + 0, {tie_breaker}," in text


@pytest.mark.parametrize(
    ("sql", "renamed"),
    [
        ("SELECT j.due, team.n, name FROM job j", "SELECT x.due, team.n, name FROM job x"),
        (
            "SELECT (SELECT job.due FROM job), (SELECT job.name FROM team) FROM job",
            "SELECT (SELECT job.due FROM job), (SELECT x.name FROM team) FROM job AS x",
        ),
    ],
)
def test_alias_in_the_plan_renames_only_the_table_of_its_query(sql, renamed):
    assert splice(sql, alias_edits(parse(sql).tree, "x")) == renamed


def test_new_statistics_change_the_order() -> None:
    expect_index("by_state", ServerPlanner())
    expect_index("by_due", SERVER)


@pytest.mark.own_process
def test_interrupt_leaves_no_incomplete_copy() -> None:
    for _ in interrupts(expect_index, 1, SCHEMA.drop_plans):
        expect_index()


def test_second_caller_sees_no_incomplete_copy() -> None:
    for _ in switches(expect_index, expect_index, SCHEMA.drop_plans):
        expect_index()


def test_functions_and_collations_of_the_server() -> None:
    plan = planned("server_function(name) = 'a' AND name REGEXP 'a'")

    text = plan.constants.statement.text.replace('"', "")
    assert "ORDER BY job.name COLLATE server_collation, job.rowid" in text
    assert not plan.has_open_ties


def test_virtual_table_of_the_server_leaves_the_ties_open() -> None:
    plan = planned("due IN (SELECT distance FROM near)")

    assert plan.has_open_ties
    assert plan.constants.statement is plan.statement


@pytest.mark.parametrize(("where", "value"), [("missing = ?", 1), ("due = ?", 2**70)])
def test_invalid_write_is_left_to_report_its_error(where: str, value: Value) -> None:
    plan = planned(where, value)

    assert plan.constants.statement is plan.statement
