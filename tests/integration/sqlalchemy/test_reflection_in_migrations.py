"""After a migration's DDL, the inspector reads each table with one query on a copy."""

from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import Connection, Engine, MetaData, Table, create_engine, inspect

from pyrqlite.events import Call

STEPS = [
    "CREATE TABLE parent (id INTEGER PRIMARY KEY, code TEXT UNIQUE)",
    """CREATE TABLE child (
        parent INTEGER REFERENCES parent (id), name TEXT DEFAULT 'x', twice TEXT AS (name || name)
    )""",
    "CREATE INDEX by_name ON child (name) WHERE parent > 0",
    "SAVEPOINT before_renaming",
    "ALTER TABLE parent RENAME id TO number",
    "ALTER TABLE parent RENAME TO owner",
    "ROLLBACK TO before_renaming",
    "CREATE VIEW names AS SELECT name FROM child",
    "CREATE VIRTUAL TABLE words USING fts5(body)",
    "DROP TABLE words",
    "CREATE TABLE words_data (note TEXT)",
    "DROP VIEW names",
    "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, code TEXT NOT NULL)",
    "INSERT INTO rebuilt SELECT * FROM parent",
    "DROP TABLE parent",
    "ALTER TABLE rebuilt RENAME TO parent",
    "CREATE TABLE json_each (note TEXT)",
]
NAMES = ["parent", "child", "owner", "names", "words", "words_data", "json_each"]


def migrate(connection: Connection, sql: str) -> None:
    driver = connection.connection.driver_connection
    with getattr(driver, "migration", nullcontext)():
        connection.exec_driver_sql(sql)


def reflect_after_each_step(engine: Engine) -> Iterator[tuple[Any, ...]]:
    with engine.begin() as connection:
        for step in STEPS:
            migrate(connection, step)

            inspector = inspect(connection)
            for name in NAMES:
                with suppress(sa.exc.NoSuchTableError):
                    columns = repr(inspector.get_columns(name))
                    indexes = inspector.get_indexes(name, include_auto_indexes=True)
                    keys = [(index["name"], index["column_names"]) for index in indexes]
                    yield step, name, columns, keys, inspector.get_foreign_keys(name)


def test_results_follow_each_step(engine: Engine) -> None:
    plain = create_engine("sqlite://")
    expected = list(reflect_after_each_step(plain))
    plain.dispose()

    assert list(reflect_after_each_step(engine)) == expected


def test_calls_do_not_grow_with_the_indexes(engine: Engine, calls: list[Call]) -> None:
    names = [f"c{number}" for number in range(20)]
    with engine.begin() as connection:
        migrate(connection, f"CREATE TABLE run (id INTEGER PRIMARY KEY, {', '.join(names)})")
        for name in names:
            migrate(connection, f"CREATE INDEX by_{name} ON run ({name})")

        calls.clear()
        table = Table("run", MetaData(), autoload_with=connection)

        assert len(table.indexes) == 20
        assert len(calls) <= 3
        assert not any(call.requests for call in calls)


def test_inspector_sees_an_index_that_is_newer_than_its_cache(engine: Engine) -> None:
    with engine.begin() as connection:
        migrate(connection, "CREATE TABLE run (name TEXT)")
        inspector = inspect(connection)
        inspector.get_multi_columns(filter_names=["run"])

        migrate(connection, "CREATE INDEX by_name ON run (name)")
        [index] = inspector.get_multi_indexes(filter_names=["run"])[None, "run"]

    assert index["name"] == "by_name"


@pytest.mark.parametrize(("table", "conflicts"), [("reflected", True), ("unrelated", False)])
def test_commit_validates_what_was_reflected(engine: Engine, table: str, conflicts: bool) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE reflected (name TEXT)")
        connection.exec_driver_sql("CREATE TABLE unrelated (name TEXT)")

    with engine.connect() as connection:
        migrate(connection, "CREATE TABLE added (name TEXT)")
        assert len(inspect(connection).get_columns("reflected")) == 1

        with engine.begin() as other:
            other.exec_driver_sql(f"ALTER TABLE {table} ADD COLUMN late")

        conflict = pytest.raises(sa.exc.OperationalError, match="changed the schema")
        with conflict if conflicts else nullcontext():
            connection.commit()
