"""Predicted results of writes against what SQLite really does."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._engine.prepare import adapt_rows
from pyrqlite._engine.transaction.prediction import OwnRows, _Predictor, predict_many
from pyrqlite._plan.row_keys import unkeyed_insert
from pyrqlite._sql.statement import parse
from pyrqlite.types import adapters
from tests.properties import examples
from tests.unit.transaction.local_transaction import LocalTransaction
from tests.unit.transaction.random_sql import Database, RandomSql, Sql

T = "CREATE TABLE t(id INTEGER PRIMARY KEY, x INT, y TEXT)"
ROW = "INSERT INTO t VALUES (1, 1, 'a')"


def predicted(definitions: list[str], *writes: str) -> list[bool]:
    """Which of these writes of one transaction are predicted; each prediction has to be right."""
    transaction = LocalTransaction(Database(*definitions))
    found = []
    for sql in writes:
        before = transaction.predicted
        transaction.write(Sql(sql))
        found.append(transaction.predicted > before)
    return found


@pytest.mark.parametrize(
    ("definitions", "sql"),
    [
        ([T], "INSERT INTO t(x) VALUES (1)"),
        ([T], "INSERT INTO t(x) VALUES (1), (2) RETURNING id, t.id AS x"),
        ([T], "INSERT INTO t VALUES (5, 1, NULL)"),
        ([T], "INSERT INTO t DEFAULT VALUES"),
        ([T, "CREATE UNIQUE INDEX i ON t(y COLLATE NOCASE)", ROW], "INSERT INTO t(y) VALUES ('b')"),
        ([T, "CREATE INDEX i ON t(x) WHERE (y IS NOT NULL)"], "INSERT INTO t(y) VALUES ('b')"),
        ([T, ROW], "UPDATE t SET x = 5 WHERE y = 'a'"),
        ([T, "CREATE UNIQUE INDEX i ON t(y)", ROW], "UPDATE t SET y = 'b' WHERE id = 1"),
        ([T, ROW], "DELETE FROM t WHERE x > 0 -- or more\n AND id < 9"),
        ([T, ROW], "DELETE FROM t"),
    ],
)
def test_ordinary_writes_are_predicted(definitions: list[str], sql: str) -> None:
    assert predicted(definitions, sql) == [True]


CHILD = "CREATE TABLE c(id INTEGER PRIMARY KEY, parent INT REFERENCES {})"
ENFORCED = "PRAGMA foreign_keys = ON"


@pytest.mark.parametrize(
    ("definitions", "sql"),
    [
        ([T, "CREATE INDEX i ON t(json_extract(y, '$.a'))"], "INSERT INTO t(y) VALUES ('no JSON')"),
        ([T, "CREATE INDEX i ON t(x) WHERE y ->> 'a' > 1"], "INSERT INTO t(y) VALUES ('{')"),
        ([T, "CREATE UNIQUE INDEX i ON t(y COLLATE NOCASE)", ROW], "INSERT INTO t(y) VALUES ('A')"),
        ([T, "CREATE UNIQUE INDEX i ON t(y COLLATE NOCASE)"], "INSERT INTO t(y) VALUES ('a'), ('A')"),
        ([T, "CREATE UNIQUE INDEX i ON t(x)", ROW], "INSERT INTO t(x) VALUES ('1')"),
        ([T, ROW], "INSERT INTO t VALUES (1, 2, 'b')"),
        ([T], "INSERT INTO t(x) VALUES (1) RETURNING 'id'"),
        ([T, CHILD.format("t NOT DEFERRABLE INITIALLY DEFERRED"), ENFORCED], "INSERT INTO c(parent) VALUES (5)"),
        ([T, CHILD.format("t(x)"), ENFORCED], "INSERT INTO c(parent) VALUES (NULL)"),
        ([T, CHILD.format("nowhere"), ENFORCED], "INSERT INTO c(parent) VALUES (NULL)"),
        ([T, CHILD.format("t"), ROW, "INSERT INTO c VALUES (1, 1)", ENFORCED], "DELETE FROM t"),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY, x CHECK (x < 5))"], "INSERT INTO t(x) VALUES (7)"),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY, x NOT NULL)"], "INSERT INTO t(id) VALUES (7)"),
        ([T, "CREATE TABLE u(a)", "INSERT INTO u VALUES (1)", ROW], "DELETE FROM t WHERE id IN u"),
    ],
)  # fmt: skip
def test_what_may_fail_is_run(definitions: list[str], sql: str) -> None:
    assert predicted(definitions, sql) == [False]


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        (["INSERT INTO t(x) VALUES (1)", "UPDATE t SET x = 2 WHERE id = 2", "DELETE FROM t WHERE id = 2",
          "DELETE FROM t WHERE id = 2"], [True, True, True, True]),
        (["DELETE FROM t WHERE id IN (1, 2)", "INSERT INTO t(id) VALUES (1)"], [True, False]),
        (["INSERT INTO t(id) VALUES (7)", "INSERT INTO t(x) VALUES (1)", "DELETE FROM t WHERE id = 8"],
         [True, True, True]),
        (["UPDATE t SET rowid = 2 WHERE id = 1", "INSERT INTO t(x) VALUES (1)", "DELETE FROM t WHERE id = 3"],
         [False, False, False]),
        (["DELETE FROM t", "INSERT INTO t(x) VALUES (1)", "INSERT INTO t(x) VALUES (1)",
          "UPDATE t SET x = 2 WHERE id = 2"], [True, True, True, False]),
        (["INSERT INTO t(id) VALUES (2) RETURNING (SELECT 1)", "INSERT INTO t(x) VALUES (1)"], [False, False]),
    ],
)  # fmt: skip
def test_own_rows_are_known(writes: list[str], expected: list[bool]) -> None:
    assert predicted([T, ROW], *writes) == expected


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("SELECT id, x FROM t WHERE x = 5", {1, 2}),
        ('SELECT DISTINCT x, z."ID" AS k FROM t AS z ORDER BY 1', {1, 2}),
        ("SELECT * FROM t", set()),
        ("SELECT id + 0 FROM t", set()),
        ("SELECT x AS id FROM t", set()),
        ("SELECT id FROM t UNION SELECT 1", set()),
        ("SELECT z.id FROM t z, t", set()),
        ("WITH t(id) AS (VALUES (1)) SELECT id FROM t", set()),
        ("SELECT id FROM (SELECT 1 AS id)", set()),
        ("SELECT * FROM t AS z WHERE x = 1 AND ? = z.id LIMIT 1", {7}),
        ("SELECT x FROM t WHERE id = 8", {8}),
        ("SELECT x FROM t WHERE id = 8 OR x = 1", set()),
        ("SELECT x FROM t WHERE id IN (8, 9)", set()),
        ("SELECT count(*) FROM t WHERE id = 8", set()),
    ],
)
def test_an_update_finds_a_row_that_was_seen(query: str, keys: set[int]) -> None:
    schema = Database(T).schema
    own = OwnRows()
    own.note_rows(parse(query), [7], schema, [(1, 1), (2, 2), (None, None)])
    assert own.keys == {("t", key) for key in keys}


def test_no_row_no_key() -> None:
    own = OwnRows()
    own.note_rows(parse("SELECT x FROM t WHERE id = 8"), [], Database(T).schema, [])
    assert own.keys == set()


def test_rows_of_triggers_are_not_known() -> None:
    trigger = "CREATE TRIGGER g AFTER UPDATE ON t BEGIN INSERT INTO t(x) VALUES (9); END"
    writes = ["UPDATE t SET x = 5 WHERE id = 1", "INSERT INTO t(x) VALUES (1)"]
    assert predicted([T, ROW, trigger], *writes) == [False, False]


@pytest.mark.parametrize(
    ("collation", "again"), [("NOCASE", "A"), ("RTRIM", "a  "), ("NOCASE", "a\0")]
)
def test_own_unique_values_are_known_in_any_collation(collation: str, again: str) -> None:
    database = Database(
        f"CREATE TABLE t(id INTEGER PRIMARY KEY, y TEXT COLLATE {collation} UNIQUE)"
    )
    transaction = LocalTransaction(database)
    for value, expected in (("a\0" if "\0" in again else "a", 1), (again, 1), ("b", 2)):
        transaction.write(Sql("INSERT INTO t(y) VALUES (?)", (value,)))
        assert transaction.predicted == expected


def test_nothing_is_known_of_a_table_after_a_write_that_was_not_followed() -> None:
    own = OwnRows()
    own.add(frozenset({"", "t"}), None)
    assert own.unknown == own.unknown_keys == {"", "t"}


# Random transactions


def check_random(seed: int) -> bool:
    """Whenever a write is predicted, SQLite does just that."""
    random = Random(seed)
    made = RandomSql(random)
    database = made.database()
    for _ in range(6):
        transaction = LocalTransaction(database)
        for _ in range(random.randint(1, 8)):
            if random.random() < 0.1:
                transaction.savepoint()
            if random.random() < 0.1:
                transaction.rollback_to()
            if random.random() < 0.3:
                transaction.read(made.read())
            transaction.write(made.write())
        transaction.commit()
    return True


@examples(60)
@given(st.integers(0, 1 << 32))
def test_predictions_are_right(seed: int) -> None:
    check_random(seed)


def _nothing(*_: object, **__: object) -> None:
    return None


def _no_rows(*_: object) -> Iterator[Any]:
    return iter(())


SABOTAGES: dict[str, tuple[object, str, object]] = {
    "the transaction's own rows": (OwnRows, "add", _nothing),
    "the obstacles in the database": (_Predictor, "_ask", _nothing),
    "unique indexes": (_Predictor, "_unique", _no_rows),
    "foreign keys": (_Predictor, "_check_references", _nothing),
    "NOT NULL": (_Predictor, "_check_nulls", _nothing),
}


@pytest.mark.parametrize("left_out", SABOTAGES)
def test_finds_what_is_left_out(left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*SABOTAGES[left_out])
    with pytest.raises(AssertionError, match="Sql"):
        all(map(check_random, range(1000)))


# Many rows


def check_many(seed: int) -> bool:
    """Whether an INSERT of many rows is predicted; if it is, it has to succeed."""
    random = Random(seed)
    made = RandomSql(random)
    database = made.database()
    statement = parse("INSERT INTO a(p, u, x) VALUES (?, ?, ?)")
    insert = unkeyed_insert(statement, database.schema)
    if insert is None:
        return False
    cells = (lambda: None, made.value)
    rows = [
        insert.with_keys([random.choice(cells)() for _ in range(3)], key) for key in range(100, 104)
    ]
    effect = predict_many(insert.keyed, rows, database.schema, OwnRows(), range(100, 104))
    if effect is None:
        return False
    with database.rolled_back():
        try:
            database.connection.executemany(insert.keyed.text, rows)
        except sqlite3.Error as error:
            raise AssertionError(rows) from error
    return True


def test_predictions_of_many_rows_are_right() -> None:
    assert sum(map(check_many, range(100)))


def test_a_value_may_be_adapted_to_null(monkeypatch: pytest.MonkeyPatch) -> None:
    class Nothing:
        """Stands for NULL."""

    monkeypatch.setitem(adapters, Nothing, lambda _: None)
    database = Database("CREATE TABLE a(id INTEGER PRIMARY KEY, x NOT NULL)")
    statement = parse("INSERT INTO a(id, x) VALUES (?, ?)")
    rows = adapt_rows(statement, [(1, 1), (2, Nothing())])
    assert predict_many(statement, rows, database.schema, OwnRows(), (1, 2)) is None


@pytest.mark.parametrize("column", ["UNIQUE", "NOT NULL", "REFERENCES a"])
def test_all_of_many_rows_are_looked_at(column: str) -> None:
    database = Database(f"CREATE TABLE a(id INTEGER PRIMARY KEY, x {column})", ENFORCED)
    statement = parse("INSERT INTO a(id, x) VALUES (?, ?)")
    for rows in ([(1, None), (2, 7), (3, 7)], [(1, 7), (2, None), (3, None)]):
        assert predict_many(statement, rows, database.schema, OwnRows(), (1, 2, 3)) is None
