"""Compare a statement's predicted read and write tables with its actual effects."""

import gc
import sqlite3
import weakref
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._plan.binding import used_tables
from pyrqlite._plan.binding.used_tables import UsedTablesFinder, _recorder, reach
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite._sql.statement import parse
from tests.support.generators.statements import RandomSql
from tests.support.properties import examples
from tests.support.sqlite_oracle import Database, Sql

DATABASE = Database(
    "CREATE TABLE parents(id INTEGER PRIMARY KEY AUTOINCREMENT, x)",
    "CREATE TABLE children(id INTEGER PRIMARY KEY, parent REFERENCES parents ON DELETE CASCADE)",
    "CREATE TABLE log(a)",
    "CREATE VIEW v AS SELECT * FROM parents JOIN children ON parent = parents.id",
    "CREATE TRIGGER g AFTER UPDATE ON parents BEGIN INSERT INTO log VALUES (1); END",
    "PRAGMA foreign_keys = ON",
)
SCHEMA = DATABASE.schema


def schema_with(old: str, new: str) -> Schema:
    objects, *others = [
        DATABASE.connection.execute(query).fetchone()[0] for query in SCHEMA_QUERIES
    ]
    return schema_from_rows([objects.replace(old, new), *others])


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
def test_used_tables(sql: str, read: str, written: str, is_direct: bool) -> None:
    found = UsedTablesFinder(SCHEMA).find(parse(sql))
    assert found is not None
    assert found.read == set(read.split())
    assert found.written == set(written.split())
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
    found = UsedTablesFinder(database.schema).find(parse(sql))
    assert found is not None
    assert "b" in found.read


REACHED = Database(
    "CREATE TABLE parents(id INTEGER PRIMARY KEY, x, y)",
    "CREATE TABLE children(id INTEGER PRIMARY KEY, parent REFERENCES parents ON DELETE CASCADE)",
    "CREATE VIEW Pairs AS SELECT 1 FROM parents JOIN children USING (id)",
    "CREATE VIEW nested AS SELECT 1 FROM pairs",
    "CREATE TRIGGER Changed AFTER UPDATE OF x ON parents BEGIN SELECT 1 FROM pairs; END",
    "CREATE TRIGGER removed AFTER DELETE ON children BEGIN SELECT 1; END",
    "PRAGMA foreign_keys = ON",
).schema


@pytest.mark.parametrize(
    ("sql", "names"),
    [
        ("SELECT count(*) FROM NESTED", "nested Pairs"),
        ("SELECT x AS nested FROM parents", ""),
        ("UPDATE parents SET x = 1", "Changed Pairs"),
        ("UPDATE parents SET y = 1", ""),
        ("DELETE FROM parents", "removed"),
        ("REPLACE INTO parents VALUES (1, 2, 3)", "removed"),
        ("REPLACE INTO children VALUES (1, 2)", ""),
        ("INSERT INTO parents (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET x = 1", "Changed Pairs"),
        ("INSERT INTO parents (y) VALUES (1) ON CONFLICT (id) DO UPDATE SET x = 1", ""),
        # SQLite cannot compile these.
        ("SELECT new_column FROM nested", "nested Pairs"),
        ("UPDATE parents SET x = new_column", "Changed Pairs"),
        ("DELETE FROM parents WHERE new_column", "removed"),
    ],
)  # fmt: skip
def test_views_and_triggers(sql: str, names: str) -> None:
    views, triggers = reach(parse(sql), REACHED)
    assert {view.name for view in views} | {trigger.name for trigger in triggers} == set(
        names.split()
    )


def test_a_trigger_that_only_the_server_understands() -> None:
    finder = UsedTablesFinder(schema_with("VALUES (1)", "VALUES (new syntax)"))
    assert finder.find(parse("UPDATE parents SET x = 1")) is None
    assert finder.find(parse("SELECT * FROM parents")) is not None


@pytest.mark.parametrize(
    ("default", "written"), [("1_000", {"parents", "children"}), ("(new syntax)", None)]
)
def test_cascade_into_a_table_with_newer_syntax(default: str, written: set[str] | None) -> None:
    finder = UsedTablesFinder(schema_with("CASCADE", f"CASCADE DEFAULT {default}"))
    found = finder.find(parse("DELETE FROM parents WHERE id = 1"))
    assert (None if found is None else found.written) == written
    assert finder.find(parse("DELETE FROM log")) is not None


def test_a_keyword_inside_a_name_hides_no_read() -> None:
    found = UsedTablesFinder(SCHEMA).find(parse("SELECT a AS housing, a AS parents FROM log"))
    assert found is not None
    assert found.read == {"log"}


def test_updated_columns() -> None:
    found = UsedTablesFinder(SCHEMA).find(
        parse("UPDATE children SET parent = 1, Id = 2 WHERE id = 1")
    )
    assert found is not None
    assert found.updated == ("id", "parent")


def test_unknown_table_returns_none() -> None:
    assert UsedTablesFinder(SCHEMA).find(parse("SELECT * FROM nowhere")) is None


def test_foreign_keys_do_nothing_where_they_are_not_enforced() -> None:
    database = Database(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, parent REFERENCES nowhere ON DELETE CASCADE)"
    )
    found = UsedTablesFinder(database.schema).find(parse("DELETE FROM t WHERE id = 1"))
    assert found is not None
    assert found.is_direct


def test_finder_is_garbage_collected() -> None:
    finder = UsedTablesFinder(SCHEMA)
    assert finder.find(parse("SELECT 1")) is not None
    gone = weakref.ref(finder)
    del finder
    gc.collect()
    assert gone() is None


# Randomized comparison with SQLite


TABLES = ("account", "orders", "item", "counter", "audit", "search")


def changed_tables(database: Database, before: Database) -> set[str]:
    """Return the tables whose rows have changed."""
    queries = {name: Sql(f"SELECT * FROM {name}") for name in TABLES}
    return {name for name, sql in queries.items() if database.show(sql) != before.show(sql)}


def check_random(seed: int) -> bool:
    """Check that the predicted tables cover every table that changes or affects a query's result."""
    made = RandomSql(seed)
    database = made.database
    find, before = UsedTablesFinder(database.schema).find, Database()
    database.connection.backup(before.connection)
    for sql in [made.write() for _ in range(20)]:
        with database.rolled_back():
            if database.show(sql).error is None:
                found = find(parse(sql.text))
                assert found is not None, sql
                assert changed_tables(database, before) <= found.written, sql
    database.connection.execute("PRAGMA foreign_keys = OFF")
    for sql in [made.read() for _ in range(20)]:
        shown, found = database.show(sql), find(parse(sql.text))
        for name in TABLES:
            with database.rolled_back():
                database.show(Sql(f"DELETE FROM {name} WHERE n % 2"))
                if changed_tables(database, before) == {name} and database.show(sql) != shown:
                    assert found is not None, sql
                    assert name in found.read, sql
    return True


@examples(60)
@given(st.integers(0, 1 << 32))
@pytest.mark.slow
def test_no_table_is_missed(seed: int) -> None:
    check_random(seed)


def _direct_recorder(actions: list[Any]) -> Callable[..., int]:
    record = _recorder(actions)
    return lambda *action: record(*action) if action[4] is None else sqlite3.SQLITE_OK


def test_check_detects_ignored_views_and_triggers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(used_tables, "_recorder", _direct_recorder)
    with pytest.raises(AssertionError, match="Sql"):
        all(map(check_random, range(1000)))
