"""Reserving row keys and injecting them into INSERT statements."""

import os
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._database.prepare import adapt_parameters
from pyrqlite._database.state.key_ranges import KeyRanges
from pyrqlite._plan.keys.key_injection import (
    FORGET_ROW_KEYS,
    KEY_TAKEN,
    next_key,
    reservation,
    unkeyed_insert,
)
from pyrqlite._protocol.foreign_keys import AS_WRITE
from pyrqlite._protocol.messages import parts_of
from pyrqlite._sql.schema import Table
from pyrqlite._sql.statement import parse
from pyrqlite.types import Value
from tests.support.properties import examples
from tests.support.sqlite_oracle import Database

T = "CREATE TABLE t(id INTEGER PRIMARY KEY, x DEFAULT 7, y TEXT DEFAULT 'y')"


def rows_of(sql: str, values: Sequence[object] | Mapping[str, object]) -> list[tuple[object, ...]]:
    """Run an INSERT, and return the table contents and the RETURNING rows."""
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute(T)
        returned = connection.execute(sql, values).fetchall()
        return [*connection.execute("SELECT * FROM t ORDER BY id").fetchall(), *returned]


def check_same_rows(sql: str, parameters: Sequence[Value] | Mapping[str, Value]) -> None:
    """Assert that injecting keys from 1, as SQLite assigns them, does not change the rows."""
    statement = parse(sql)
    insert = unkeyed_insert(statement, Database(T).schema)
    assert insert is not None, sql
    values = adapt_parameters(statement, parameters)
    assert not insert.has_keys([values])
    expected = rows_of(sql, parameters)
    assert rows_of(insert.keyed.text, insert.with_keys(values, 1)) == expected
    assert rows_of(insert.unkeyed.text, parameters) == expected


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("INSERT INTO t DEFAULT VALUES", ()),
        ("INSERT INTO t DEFAULT VALUES RETURNING id, x", ()),
        ("INSERT INTO t VALUES (NULL, 1, 'a')", ()),
        ("INSERT INTO t VALUES (?, ?, ?), (?, 2, ?)", (None, 1, "a", None, "b")),
        ("INSERT INTO t(x) VALUES (?) RETURNING x + ?", (1, 5)),
        ("INSERT INTO t(y, id) VALUES (?2, ?1), (?2, NULL)", (None, "a")),
        ("INSERT INTO t(x, y) VALUES (:a, :b), (:b, :a)", {"a": 1, "b": "?"}),
        ("INSERT INTO \"t\" (x) /* (?) */ VALUES (?3 + 1), ('?')", (1, 2, 3)),
        ("WITH q AS (SELECT 5) INSERT INTO t(x) VALUES ((SELECT * FROM q))", ()),
        ("REPLACE INTO t(x) VALUES (?)", (1,)),
        ("INSERT OR IGNORE INTO t(x, id) VALUES (1, ?), (NULL, ?)", (None, None)),
        ("INSERT INTO t(x) VALUES (1) ON CONFLICT DO UPDATE SET x = excluded.x RETURNING id", ()),
    ],
)
def test_injected_keys_do_not_change_the_rows(
    sql: str, parameters: Sequence[Value] | Mapping[str, Value]
) -> None:
    check_same_rows(sql, parameters)


@examples(60)
@given(st.data())
def test_injected_keys_do_not_change_random_inserts(data: st.DataObject) -> None:
    columns = data.draw(st.permutations(["id", "x", "y"]))[: data.draw(st.integers(1, 3))]
    style = data.draw(st.sampled_from(["?", "?{}", ":v{}"]))
    values: list[Value] = []
    rows = []
    for _ in range(data.draw(st.integers(1, 3))):
        cells = []
        for column in columns:
            value = (
                None if column == "id" else data.draw(st.sampled_from([None, 1, "a", 2.5, b"b"]))
            )
            if data.draw(st.booleans()):
                values.append(value)
                cells.append(style.format(len(values)))
            else:
                cells.append("NULL" if column == "id" else "x'00' || 'c'")
        rows.append(f"({', '.join(cells)})")
    names = {f"v{number}": value for number, value in enumerate(values, 1)}
    sql = f"INSERT INTO t({', '.join(columns)}) VALUES {', '.join(rows)}"
    check_same_rows(sql, names if style == ":v{}" and values else values)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t(id, x) VALUES (5, 1)",
        "INSERT INTO t(id, x) VALUES (NULL, 1), (5, 1)",
        "INSERT INTO t(id, x) VALUES (?1, ?1)",
        "INSERT INTO t(rowid) VALUES (NULL)",
        "INSERT INTO t(x) SELECT 1",
        "INSERT INTO t(x) VALUES (1) ON CONFLICT DO UPDATE SET id = 7",
        "INSERT INTO nowhere(x) VALUES (1)",
        "UPDATE t SET x = 1",
    ],
)
def test_other_statements_are_left_alone(sql: str) -> None:
    schema = Database(T.replace("DEFAULT 7", "UNIQUE")).schema
    assert unkeyed_insert(parse(sql), schema) is None


@pytest.mark.parametrize(
    ("definitions", "is_keyed"),
    [
        (["CREATE TABLE t(id INT PRIMARY KEY, x)"], False),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY, x) WITHOUT ROWID"], False),
        (["CREATE TABLE t(id INTEGER PRIMARY KEY, x UNIQUE ON CONFLICT REPLACE)"], True),
        ([T, "CREATE TRIGGER g AFTER UPDATE ON t BEGIN UPDATE t SET y = 1; END"], True),
        ([T, "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO t(y) VALUES (1); END"], False),
        ([T, "CREATE TABLE u(a)",
          "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u VALUES (1); END"], True),
        ([T, "CREATE TABLE u(a)",
          "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u VALUES (1); END",
          "CREATE TRIGGER h AFTER INSERT ON u BEGIN INSERT INTO t(y) VALUES (1); END"], False),
    ],
)  # fmt: skip
def test_tables_whose_rows_get_keys(definitions: list[str], is_keyed: bool) -> None:
    insert = unkeyed_insert(parse("INSERT INTO t(x) VALUES (1)"), Database(*definitions).schema)
    assert (insert is not None) is is_keyed


@pytest.mark.parametrize(
    "sql",
    [
        "REPLACE INTO t(x) VALUES (1)",
        "INSERT OR IGNORE INTO t(x) VALUES (1)",
        "INSERT INTO t(x) VALUES (1) ON CONFLICT DO NOTHING",
        "INSERT INTO t(x) VALUES (1) ON CONFLICT DO UPDATE SET x = 5",
    ],
)
def test_key_collision_bypasses_conflict_resolution(sql: str) -> None:
    database = Database(T, "INSERT INTO t VALUES (3, 1, 'other')")
    insert = unkeyed_insert(parse(sql), database.schema)
    assert insert is not None
    values = insert.with_keys((), 3)
    with pytest.raises(sqlite3.Error, match=f"{KEY_TAKEN} 3"):
        database.fetch([insert.keyed.text, *values])


@pytest.mark.every_case
@pytest.mark.parametrize("taken", range(2, 7))
def test_one_check_covers_the_keys_of_all_rows_and_no_others(taken: int) -> None:
    database = Database(T, f"INSERT INTO t VALUES ({taken}, 0, 'other')")
    insert = unkeyed_insert(parse("REPLACE INTO t(x) VALUES (?), (:b), (?3)"), database.schema)
    assert insert is not None
    statement = [insert.keyed.text, *insert.with_keys((30, 40, 50), 3)]
    if taken in (3, 4, 5):
        with pytest.raises(sqlite3.Error, match=KEY_TAKEN):
            database.fetch(statement)
    else:
        database.fetch(statement)
        assert database.fetch("SELECT id, x FROM t WHERE x") == [(3, 30), (4, 40), (5, 50)]


def test_explicit_keys_are_detected() -> None:
    insert = unkeyed_insert(parse("INSERT INTO t(id) VALUES (?)"), Database(T).schema)
    assert insert is not None
    assert not insert.has_keys([[None]])
    assert insert.has_keys([[None], [5]])


# Reservations


def table(database: Database) -> Table:
    found = database.schema.table("T")
    assert found is not None
    return found


def reserve(database: Database, count: int, after: int = 0) -> int:
    for statement in reservation(table(database), count, after):
        text, values = parts_of(statement)
        rows = database.fetch([text.removeprefix(f"{AS_WRITE}; "), *values])
    [(following,)] = rows
    return following - count  # type: ignore[no-any-return]


@pytest.mark.parametrize("kind", ["", " AUTOINCREMENT"])
def test_reserved_keys_exceed_all_earlier_keys(kind: str) -> None:
    database = Database(f'CREATE TABLE "T"(id INTEGER PRIMARY KEY{kind}, x)')
    assert reserve(database, 2) == 1
    assert reserve(database, 1) == 3
    database.fetch("INSERT INTO t VALUES (50, 1)")
    assert reserve(database, 1) == 51
    assert reserve(database, 1, after=70) == 71
    database.fetch("DELETE FROM t")
    assert reserve(database, 1) == 72


def test_autocommit_insert_avoids_reserved_keys() -> None:
    database = Database(T)
    assert database.fetch(f"SELECT {next_key(table(database))}") == [(1,)]
    reserve(database, 5)
    assert database.fetch(f"SELECT {next_key(table(database))}") == [(6,)]


def test_recreated_table_restarts_its_keys() -> None:
    database = Database(T)
    reserve(database, 5)
    database.fetch("DROP TABLE t")
    database.fetch(FORGET_ROW_KEYS)
    database.fetch(T)
    assert reserve(database, 1) == 1


class TestRanges:
    TABLE = "t"

    def test_keys_are_taken_in_order(self) -> None:
        ranges = KeyRanges()
        assert ranges.take(self.TABLE, 1, 0) is None
        ranges.put(self.TABLE, 5, 8, 3)
        assert [ranges.take(self.TABLE, 1, 0), ranges.take(self.TABLE, 2, 0)] == [5, 6]
        assert ranges.take(self.TABLE, 1, 0) is None

    def test_keys_up_to_a_known_key_are_skipped(self) -> None:
        ranges = KeyRanges()
        ranges.put(self.TABLE, 5, 8, 3)
        assert ranges.take(self.TABLE, 1, 7) is None
        assert ranges.take(self.TABLE, 1, 5) == 6

    def test_reservations_grow_until_they_are_dropped(self) -> None:
        ranges = KeyRanges()
        assert ranges.size(self.TABLE, 3) == 3
        ranges.put(self.TABLE, 5, 8, 3)
        assert ranges.size(self.TABLE, 1) == 6
        ranges.drop(self.TABLE)
        assert ranges.take(self.TABLE, 1, 0) is None
        assert ranges.size(self.TABLE, 1) == 1

    def test_clear_discards_reserved_keys(self) -> None:
        ranges = KeyRanges()
        ranges.put(self.TABLE, 5, 8, 3)
        ranges.clear()
        assert ranges.take(self.TABLE, 1, 0) is None

    @pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
    def test_stay_with_the_process_that_reserved_them(self) -> None:
        ranges = KeyRanges()
        ranges.put(self.TABLE, 5, 8, 3)
        child = os.fork()
        if child == 0:
            os._exit(0 if ranges.take(self.TABLE, 1, 0) is None else 1)
        assert os.waitpid(child, 0)[1] == 0
        assert ranges.take(self.TABLE, 1, 0) == 5


def test_only_the_latest_predictions_are_kept() -> None:
    ranges = KeyRanges()
    for kind in range(1000):
        ranges.predict(kind, {"sale": 1})
    assert list(ranges.predictions) == list(range(1000 - 256, 1000))
