"""Which tables a statement reads and writes, against what really changes."""

from __future__ import annotations

import gc
import sqlite3
import weakref
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._plan import footprint as footprint_module
from pyrqlite._plan.footprint import Footprints
from pyrqlite._sql.schema import schema_from_rows
from tests.properties import examples
from tests.unit.transaction.random_sql import Database, RandomSql, Sql

SCHEMA = Database(
    "CREATE TABLE parents(id INTEGER PRIMARY KEY AUTOINCREMENT, x)",
    "CREATE TABLE children(id INTEGER PRIMARY KEY, parent REFERENCES parents ON DELETE CASCADE)",
    "CREATE TABLE log(a)",
    "CREATE VIEW v AS SELECT * FROM parents JOIN children ON parent = parents.id",
    "CREATE TRIGGER g AFTER UPDATE ON parents BEGIN INSERT INTO log VALUES (1); END",
    "PRAGMA foreign_keys = ON",
).schema


@pytest.mark.parametrize(
    ("sql", "read", "written", "is_direct"),
    [
        ("SELECT * FROM children", "children", "", True),
        ("SELECT count(*) FROM v", "parents children", "", False),
        ("WITH log AS (SELECT 1) SELECT * FROM log", "", "", False),
        ("INSERT INTO log VALUES (?)", "", "log", True),
        ("INSERT INTO log VALUES (only_there(1))", "", "log", True),
        ("UPDATE parents SET x = 1", "", "parents log", False),
        ("DELETE FROM parents WHERE id = 1", "parents children", "parents children", False),
        ("SELECT only_there(a COLLATE unknown) FROM log", "log", "", True),
        ("SELECT seq FROM sqlite_sequence", "sqlite_sequence parents", "", True),
        ("SELECT * FROM sqlite_schema", "sqlite_master", "", True),
    ],
)
def test_footprints(sql: str, read: str, written: str, is_direct: bool) -> None:
    found = Footprints(SCHEMA).find(sql)
    assert found is not None
    assert found.read == {*read.split()}
    assert found.written == {*written.split()}
    assert found.is_direct is is_direct


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO a SELECT * FROM b",
        "SELECT 1 FROM a NATURAL JOIN b",
        "SELECT 1 FROM w",
        "DELETE FROM c",
    ],
)
def test_reads_that_sqlite_does_not_report(sql: str) -> None:
    database = Database(
        *(f"CREATE TABLE {name}(x)" for name in "abc"),
        "CREATE VIEW v AS SELECT a.x FROM a JOIN b USING (x)",
        "CREATE VIEW w AS SELECT * FROM v",
        "CREATE TRIGGER g AFTER DELETE ON c BEGIN INSERT INTO a SELECT * FROM b; END",
    )
    found = Footprints(database.schema).find(sql)
    assert found is not None
    assert "b" in found.read


def test_a_trigger_that_only_the_server_understands() -> None:
    answers = [SCHEMA.answers[0].replace("VALUES (1)", "VALUES (new syntax)"), *SCHEMA.answers[1:]]
    footprints = Footprints(schema_from_rows(answers))
    assert footprints.find("UPDATE parents SET x = 1") is None
    assert footprints.find("SELECT * FROM parents") is not None


def test_updated_columns() -> None:
    found = Footprints(SCHEMA).find("UPDATE children SET parent = 1, Id = 2 WHERE id = 1")
    assert found is not None
    assert found.updated == ("id", "parent")


def test_what_is_not_understood_has_no_footprint() -> None:
    assert Footprints(SCHEMA).find("SELECT * FROM nowhere") is None


def test_foreign_keys_do_nothing_where_they_are_not_enforced() -> None:
    database = Database(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, parent REFERENCES nowhere ON DELETE CASCADE)"
    )
    found = Footprints(database.schema).find("DELETE FROM t WHERE id = 1")
    assert found is not None
    assert found.is_direct


def test_the_copy_of_a_schema_goes_with_it() -> None:
    footprints = Footprints(SCHEMA)
    assert footprints.find("SELECT 1") is not None
    gone = weakref.ref(footprints)
    del footprints
    gc.collect()
    assert gone() is None


# Against SQLite


def changed(database: Database, before: Database) -> set[str]:
    """The tables that have other rows than before."""
    queries = {name: Sql(f"SELECT * FROM {name}") for name in "ab"}
    return {name for name, sql in queries.items() if database.show(sql) != before.show(sql)}


def check_random(seed: int) -> bool:
    """Each table that a write changes is written, and each that changes what a query shows is read."""
    made = RandomSql(Random(seed))
    database = made.database()
    find, before = Footprints(database.schema).find, Database()
    database.connection.backup(before.connection)
    for sql in [made.write() for _ in range(20)]:
        text = sql.text.partition(" RETURNING")[0]
        with database.rolled_back():
            if database.show(sql).error is None:
                found = find(text)
                assert found is not None, sql
                assert changed(database, before) <= found.written, sql
    database.connection.execute("PRAGMA foreign_keys = OFF")
    for sql in [made.read() for _ in range(20)]:
        shown, found = database.show(sql), find(sql.text)
        for name in "ab":
            with database.rolled_back():
                database.show(Sql(f"DELETE FROM {name} WHERE x % 2"))
                if changed(database, before) == {name} and database.show(sql) != shown:
                    assert found is not None, sql
                    assert name in found.read, sql
    return True


@examples(60)
@given(st.integers(0, 1 << 32))
def test_no_table_is_missed(seed: int) -> None:
    check_random(seed)


def _noting_texts_alone(accesses: list[Any]) -> Callable[..., int]:
    def note(*access: Any) -> int:
        if access[4] is None:  # no view, and no trigger
            accesses.append(access)
        return sqlite3.SQLITE_OK

    return note


def test_finds_that_views_and_triggers_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(footprint_module, "_noting", _noting_texts_alone)
    with pytest.raises(AssertionError, match="Sql"):
        all(map(check_random, range(1000)))
