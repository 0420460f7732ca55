"""Adversarial programs for the sandbox, and a mutation test for each sandbox rule."""

import math
from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, count
from typing import Any, cast
from unittest import mock

import pytest

from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.sandboxing.sandbox_plan import ResultScope, plan_sandbox
from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox
from tests.conformance.model.mutations import returns
from tests.conformance.model.program import Mode, Program
from tests.conformance.model.search import Checker
from tests.support.generators.steps import Call, Step

pytestmark = pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)

TABLES = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT UNIQUE, n INT)",
    "INSERT INTO t VALUES (1, 'c', 1), (2, 'b', 2), (3, 'a', 3)",
    "CREATE TABLE done (id INTEGER PRIMARY KEY, n INT)",
)


def program(setup: str, *lines: str | tuple[str, Any], mode: Mode = "serializable") -> Program:
    """Return a program with one transaction.

    Another client commits the lines that start with "!". A tuple is run with `executemany`.
    """

    def steps() -> Iterator[Step]:
        for line in "!INSERT INTO done VALUES (1, 0)", "begin", *lines, "commit":
            if isinstance(line, tuple):
                yield Step(0, "executemany", *line)
            elif line.islower():
                yield Step(0, cast(Call, line))
            else:
                yield Step(int(line[0] == "!"), "execute", line.lstrip("!"))

    return Program((*TABLES, setup), tuple(steps()), (mode, "autocommit"))


def trigger(event: str, body: str) -> str:
    return f"CREATE TRIGGER g {event} BEGIN {body}; END;"


SERIES = "WITH s(i) AS (SELECT 4 UNION ALL SELECT i + 1 FROM s LIMIT 2100)"
LARGE = f"CREATE INDEX i ON t (n); {SERIES} INSERT INTO t SELECT i, 'a' || i, i FROM s;"
JOBS = f"""
    CREATE TABLE job (id INTEGER PRIMARY KEY, state TEXT, due INT, rank INT);
    CREATE INDEX a ON job (rank, due); CREATE INDEX b ON job (state);
    {SERIES} INSERT INTO job SELECT i, 'new', 200 - i, i % 50 FROM s LIMIT 200; ANALYZE
"""
HEAP = "CREATE TABLE u (a INT, b INT); INSERT INTO u VALUES (1, 1), (1, 1), (3, 2), (3, 2);"
KEYED = (
    "CREATE TABLE u (id TEXT PRIMARY KEY, next TEXT, n INT); INSERT INTO u VALUES ('a', 'b', 0);"
)
CHILD = "CREATE TABLE u (t INT REFERENCES t ON DELETE CASCADE); INSERT INTO u VALUES (1);"
LOG = "CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, x); INSERT INTO log (x) VALUES (0);"
RAISE, GET = "UPDATE t SET n = n + 1 WHERE id = 1", "SELECT * FROM t WHERE id = 1"
DELETE, SUM = "DELETE FROM t WHERE id = 1", "SELECT sum(n) FROM t"
FINISH = "UPDATE done SET n = 1 WHERE id = 1"
ATTACKS = {
    "claim a job": program(
        JOBS,
        "UPDATE job SET state = 'mine' "
        # The driver adds no sort key when selecting from a subquery, so the statistics determine the row.
        "WHERE id = (SELECT id FROM (SELECT id FROM job WHERE state = 'new' AND rank = 7) LIMIT 1) "
        "RETURNING id",
    ),
    "large table": program(
        LARGE + "CREATE UNIQUE INDEX l ON t (lower(a))",
        "DELETE FROM t WHERE n < 3",
        "UPDATE t SET n = 0 WHERE n IS NULL",
        "INSERT INTO t VALUES (9000, 'A7', 1)",
        SUM,
    ),
    "rowids": program(
        HEAP,
        "INSERT INTO u VALUES (0, 2)",
        "SELECT count(*) FROM u WHERE a = 1 OR b = 2",
        "SELECT group_concat(a) FROM u",
        "DELETE FROM u WHERE rowid = 5",
    ),
    "row without a partner": program(
        "", RAISE, "SELECT t.id FROM t LEFT JOIN done d ON d.id = t.id WHERE d.id IS NULL"
    ),
    "partial unique index": program("CREATE UNIQUE INDEX i ON t (length(a)) WHERE n = 2", RAISE),
    "unique generated column": program(
        "CREATE TABLE u (id INTEGER PRIMARY KEY, a, b, c AS (a + b) UNIQUE);"
        "INSERT INTO u VALUES (1, 1, 1), (2, 2, 2)",
        "UPDATE u SET a = 3 WHERE id = 1",
    ),
    "generated foreign key": program(
        "CREATE TABLE u (id INTEGER PRIMARY KEY, a, b, c INT AS (a + b) REFERENCES t);"
        "INSERT INTO u VALUES (1, 1, 1)",
        "UPDATE u SET a = 2 WHERE id = 1",
    ),
    "unique value": program("", "INSERT INTO t VALUES (4, 'a', 0)"),
    "parent": program(CHILD, "INSERT INTO u VALUES (2)"),
    "children": program(CHILD, DELETE, "SELECT * FROM u"),
    "automatic key in a trigger": program(
        LOG + trigger("AFTER UPDATE ON t", "INSERT INTO log (x) VALUES (new.id)"),
        RAISE,
        "SELECT x FROM log WHERE id = 2",
    ),
    "collation of OLD": program(
        "CREATE TABLE u (a TEXT COLLATE NOCASE); INSERT INTO u VALUES ('A');"
        + trigger("AFTER DELETE ON u", "DELETE FROM t WHERE old.a = a"),
        "DELETE FROM u",
        SUM,
    ),
    "ROLLBACK for rows that are not here yet": program(
        trigger(
            "BEFORE UPDATE ON done WHEN NOT EXISTS (SELECT 1 FROM t WHERE id = new.n)",
            "SELECT RAISE(ROLLBACK, 'no')",
        ),
        FINISH,
    ),
    "error for rows that are not here yet": program(
        "", "UPDATE done SET n = json(coalesce((SELECT n FROM t WHERE id = 1), '')) RETURNING n"
    ),
    "INSTEAD OF": program(
        "CREATE VIEW v AS SELECT * FROM t;" + trigger("INSTEAD OF DELETE ON v", DELETE),
        RAISE,
        "DELETE FROM v WHERE id = 1",
        SUM,
    ),
    "last rowid after a fetch": program(
        "",
        "INSERT INTO t VALUES (9, 'x', 1)",
        "UPDATE t SET n = last_insert_rowid() WHERE id = 2 RETURNING n",
    ),
    "unique value moves": program(
        "",
        RAISE,
        "!UPDATE t SET a = 'z' WHERE id = 1",
        "!UPDATE t SET a = 'c' WHERE id = 2",
        "UPDATE t SET n = 0 WHERE id = 2 RETURNING a",
    ),
    "two times": program("", RAISE, "!UPDATE t SET n = n + 5", SUM, "rollback"),
    "shown row changes": program("", RAISE, GET, f"!{RAISE}"),
    "returned row changes": program("", f"{RAISE} RETURNING n", f"!{RAISE}"),
    "updated row is deleted": program("", RAISE, f"!{DELETE}"),
    "rows go through a trigger": program(
        trigger("AFTER UPDATE ON done", "UPDATE done SET n = (SELECT n FROM t WHERE id = 1)"),
        FINISH,
        "SELECT n FROM done",
        f"!{RAISE}",
    ),
    "read without a row": program("", "SELECT * FROM t WHERE n = 9 AND id = 1", RAISE),
    "rows of an undone write": program(
        "", "SAVEPOINT s", RAISE, "ROLLBACK TO s", f"{RAISE} RETURNING n"
    ),
    "key of an undone write": program(
        "",
        "SAVEPOINT s",
        "INSERT INTO t VALUES (4, 'x', 0)",
        "ROLLBACK TO s",
        FINISH,
        "!INSERT INTO t VALUES (4, 'y', 0)",
    ),
    "unique index on some rows": program("", RAISE, "CREATE UNIQUE INDEX i ON t (n)"),
    "REPLACE meets an updated row": program(
        "", "REPLACE INTO t VALUES (5, 'x', 0)", RAISE, "!UPDATE t SET a = 'x' WHERE id = 1"
    ),
    "computed key": program(
        KEYED,
        "UPDATE u SET id = next WHERE id = 'a'",
        "UPDATE u SET n = 1 WHERE id = 'b'",
        "!UPDATE u SET next = 'c' WHERE id = 'a'",
    ),
    "trigger deletes between two runs": program(
        trigger("AFTER UPDATE ON t WHEN new.n = 0", "DELETE FROM t WHERE id = new.id AND a = 'x'"),
        ("UPDATE t SET n = n - 1 WHERE id = ?", [(1,), (1,)]),
        "!UPDATE t SET a = 'x' WHERE id = 1",
    ),
    "join follows an earlier run": program(
        KEYED,
        (
            "UPDATE u SET next = ?, n = (SELECT n FROM t WHERE a = next) WHERE id = 'a'",
            [("c",)] * 2,
        ),
        "SELECT n FROM u",
    ),
    "join follows its own statement": program(
        KEYED,
        "UPDATE u SET next = 'c' WHERE id = 'a' "
        "RETURNING (SELECT t.n FROM u AS x JOIN t ON t.a = x.next WHERE x.id = 'a') AS n",
    ),
    "REPLACE between two runs": program(
        "",
        ("UPDATE OR REPLACE t SET a = ? WHERE id = ?", [("x", 1), ("y", 2)]),
        "!UPDATE t SET a = 'x' WHERE id = 2",
    ),
    "trigger deletes before the update": program(
        trigger("BEFORE UPDATE ON t WHEN (SELECT n FROM done)", DELETE), RAISE, f"!{FINISH}"
    ),
    "old seed": program(
        "",
        "SELECT n FROM t WHERE a = 'c' AND n = 9",
        f"!{RAISE}",
        f"!{FINISH}",
        "SELECT * FROM done",
        "UPDATE t SET n = n + 1 WHERE a = 'c' RETURNING n",
    ),
    "seed of an old table": program(
        "CREATE TABLE u (id INTEGER PRIMARY KEY, a, b); INSERT INTO u VALUES (1, 2, 3)",
        "SELECT id FROM u WHERE id = 1",
        "!ALTER TABLE u DROP COLUMN a",
        "!ALTER TABLE u ADD COLUMN a",
        "UPDATE u SET a = 0 WHERE id = 1 RETURNING b",
    ),
    "another takes the key": program(
        "", "INSERT INTO t VALUES (4, 'x', 1)", "!INSERT INTO t VALUES (4, 'y', 0)", SUM
    ),
    "odd values": program(
        "CREATE TABLE u (id PRIMARY KEY, d DATE, b BOOLEAN); INSERT INTO u VALUES "
        "(9e999, '2024-01-01', 2), ('a' || char(0, 98), x'', 0.1 + 0.2), (x'00', -9e999, '[1]')",
        "UPDATE u SET b = b RETURNING *",
        ("DELETE FROM u WHERE id = ?", [("x'00'",), ("a\0b",), (math.inf,), (True,)]),
        "UPDATE u SET d = CAST(x'ff' AS TEXT) RETURNING hex(d), d LIKE 'a'",
        "rollback",
    ),
    "key that is not UTF-8": program(
        "",
        "UPDATE t SET n = CAST(x'ff' AS TEXT) WHERE id = 1",
        "SELECT y.id FROM t x JOIN t y ON y.id = x.n WHERE x.id = 1",
        "rollback",
    ),
    "long write": program(
        "",
        RAISE,
        "SAVEPOINT s",
        "UPDATE done SET n = (WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 400000) "
        "SELECT count(*) FROM s)",
        "ROLLBACK TO s",
        GET,
    ),
    "undone at READ COMMITTED": program(
        "",
        "SAVEPOINT s",
        f"{RAISE} RETURNING n",
        "ROLLBACK TO s",
        f"{RAISE} RETURNING n",
        f"!{RAISE}",
        mode="read committed",
    ),
    "row leaves a partial index": program(
        KEYED + "CREATE UNIQUE INDEX i ON u (next) WHERE n = 0",
        "INSERT INTO u VALUES ('x', 'b', 0) ON CONFLICT DO UPDATE SET n = 0",
        "UPDATE u SET n = 3 WHERE id = 'x'",
        "!UPDATE u SET n = 1 WHERE id = 'a'",
    ),
    "unique value is gone": program(
        "", "UPDATE t SET n = 0 WHERE a = 'c'", "!UPDATE t SET a = 'x' WHERE id = 1"
    ),
    "unique value goes to another row": program(
        "",
        "UPDATE t SET id = 7 WHERE a = 'c'",
        "UPDATE t SET n = 0 WHERE id = 2",
        "!UPDATE t SET a = 'x' WHERE id = 1",
        "!UPDATE t SET a = 'c' WHERE id = 2",
    ),
    "next transaction": program("", RAISE, "rollback", "begin", f"{RAISE} RETURNING n"),
    "ignored row of a wrong type": program(
        "CREATE TABLE u (id INTEGER PRIMARY KEY, n INT) STRICT; INSERT INTO u VALUES (1, 1)",
        "INSERT OR IGNORE INTO u VALUES (1, 1.5)",
    ),
    "restore without versions": program("", GET, "restore", SUM),
    "IN a table": program(
        CHILD, "INSERT INTO done VALUES (2, 1 IN u) RETURNING n", "!DELETE FROM u"
    ),
}

DEPENDENCIES = "_transaction.workspace.read_dependencies.Dependencies"
SANDBOX = "_sandbox.transaction_sandbox"
HOOKS = "_sandbox.constraint_hooks.Hooks"


def plan_that_shows_nothing(*arguments: Any) -> object:
    return replace(plan_sandbox(*arguments), shows=ResultScope.NOTHING)


def reset_only_once(sandbox: TransactionSandbox, reset: Any = TransactionSandbox.reset) -> None:
    if not sandbox._sqlite.in_transaction:
        reset(sandbox)


# Maps an attack to the code that defends against it and a broken replacement.
MUTATIONS = {
    "unique index on some rows": (f"{SANDBOX}.TransactionSandbox.whole_tables", frozenset({"t"})),
    "next transaction": (f"{SANDBOX}.TransactionSandbox.reset", reset_only_once),
    "claim a job": ("_plan.sandboxing.supported_writes.depends_on_order", returns(False)),
    "shown row changes": (f"{DEPENDENCIES}._mark_observed", returns(None)),
    "updated row is deleted": ("_plan.plan.plan_sandbox", plan_that_shows_nothing),
    "rows go through a trigger": (f"{DEPENDENCIES}._with_sources", lambda _, own: list(own)),
    "returned row changes": ("_transaction.workspace.prefetch._are_same", returns(True)),
    "INSTEAD OF": (f"{SANDBOX}.TransactionSandbox.mark_stale", returns(None)),
    "read without a row": ("_plan.sandboxing.sandbox_plan._is_only_by_key", returns(True)),
    "large table": ("_transaction.workspace.predicate_queries._text", returns("")),
    "unique value": (f"{HOOKS}.duplicates", returns([])),
    "parent": (f"{HOOKS}.parents", returns([])),
    "children": (f"{HOOKS}.children", returns([])),
    "collation of OLD": ("_plan.sandboxing.scans.compare_like_parameter", returns(True)),
    "automatic key in a trigger": (
        "_sandbox.callbacks.Callbacks._on_automatic_key",
        returns(None),
    ),
    "rowids": ("_plan.sandboxing.scans.Scans._check_rowids", returns(None)),
    "rows of an undone write": ("_sandbox.loaded_predicates.truncate", returns(None)),
    "key of an undone write": (f"{DEPENDENCIES}._mark_observed", returns(None)),
}


@pytest.fixture(autouse=True)
def without_statistics(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rules must also hold if the schema came from a node that has no statistics."""
    monkeypatch.setattr("pyrqlite._sql.planner_statistics.Statistics.inserts", returns(()))


@pytest.mark.parametrize("name", ATTACKS)
def test_attack(checker: Checker, name: str) -> None:
    assert checker.difference(ATTACKS[name]) is None


@pytest.mark.parametrize("name", MUTATIONS)
def test_checker_detects_mutation(checker: Checker, name: str) -> None:
    target, replacement = MUTATIONS[name]
    # The commit's check of row counts would make up for some of the rules.
    unchecked = mock.patch.object(WritePlan, "has_uncertain_count", False)
    with mock.patch(f"pyrqlite.{target}", replacement), unchecked:
        difference = checker.difference(ATTACKS[name])
    assert difference
    assert not difference.kind.startswith(("TypeError", "AttributeError")), "the mutation is broken"


def test_validation_terminates_with_clock_in_key(checker: Checker) -> None:
    """The clock stands still at first, then advances during validation, so each run needs a new row."""
    setup = KEYED + trigger("AFTER UPDATE ON t", "INSERT INTO u (id) VALUES (date(new.id))")
    clock = chain([0, 0], count(1))

    def now(*_: object) -> int:
        time = next(clock)
        assert time < 50
        return time

    with mock.patch("pyrqlite._sandbox.callbacks.Callbacks._on_checked_call", now):
        assert checker.difference(program(setup, RAISE, f"!{RAISE}", SUM)) is None
    assert 5 < next(clock) < 50
