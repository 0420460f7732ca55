"""A watched write without `recursive_triggers` does what SQLite does with that setting."""

from contextlib import closing
from dataclasses import replace
from random import Random
from typing import Any

import apsw
import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.binding.system_table_names import TRIGGER_TIME
from pyrqlite._plan.effects.pragma_effects import RECURSION, schema_for_write
from pyrqlite._plan.guards.replaced_rows import REPLACED_ROW, replace_watches
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.generators import replaces
from tests.support.sqlite_oracle import (
    NEWER,
    NEWER_SYNTAX,
    database_with,
    schema_from,
    schema_of,
    with_other_nocase,
)


def outcome(database: apsw.Connection, sql: str) -> list[Any]:
    """Return a write's row count, or None for a violated constraint, and then all rows."""
    try:
        database.execute(sql)
        count = database.changes()
    except apsw.ConstraintError:
        count = None
    return [
        count,
        *(database.execute(f"SELECT * FROM {name}").get for name in replaces.TABLE_NAMES),
    ]


def watched_outcome(database: apsw.Connection, schema: Schema, sql: str) -> list[Any] | None:
    """Return the outcome of a write with its watches, or None if it is refused."""
    statement = parse(sql)
    try:
        planned = schema_for_write(statement, schema, {RECURSION}, None)
        watches = replace_watches(statement, planned) if planned.has_recursion else []
    except NotSupportedError:
        return None

    for watch in watches:
        database.execute(watch.begin)
    try:
        return outcome(database, sql)
    except apsw.SQLError as error:
        if REPLACED_ROW not in str(error):
            raise
        return None
    finally:
        for watch in watches:
            database.execute(watch.end)


@pytest.mark.parametrize("first_seed", [0, 100, 200])
def test_random_writes(first_seed: int) -> None:
    compared = 0
    for seed in range(first_seed, first_seed + 100):
        random = Random(seed)
        has_keys = seed % 4 > 0
        script = f"PRAGMA foreign_keys = {has_keys}; {replaces.schema(random)}"

        with closing(apsw.Connection("")) as database, closing(apsw.Connection("")) as oracle:
            database.execute(script)
            oracle.execute(f"{script}; PRAGMA recursive_triggers = ON")
            schema = replace(schema_of(database), enforces_foreign_keys=has_keys)

            for _ in range(12):
                sql = replaces.write(random)
                if seen := watched_outcome(database, schema, sql):
                    assert seen == outcome(oracle, sql), f"seed {seed}: {sql}"
                    compared += 1
            assert database.execute("SELECT count(*) FROM sqlite_temp_schema").get == 0

    assert compared > 900  # of 1,200


def script_with(table, index="", timing="AFTER", logged="old.code"):
    return f"""
        CREATE TABLE item {table}; {index};
        CREATE TABLE log (what);
        CREATE TRIGGER gone {timing} DELETE ON item BEGIN INSERT INTO log VALUES ({logged}); END;
    """


def watch_for(schema, sql="REPLACE INTO item (code) VALUES (1)"):
    statement = parse(sql)
    return replace_watches(statement, schema_for_write(statement, schema, {RECURSION}, None))[0]


@pytest.mark.parametrize(
    ("table", "old", "new"),
    [
        ("(code NOT NULL DEFAULT (1 + 1) UNIQUE)", "2", "NULL"),
        ("(code NOT NULL, twice AS (code * 2) UNIQUE)", "2", "2"),
        ("(code TEXT COLLATE NOCASE UNIQUE)", "'a'", "'A'"),
    ],
)
def test_replaced_row_is_found(table, old, new):
    script = f"{script_with(table)} INSERT INTO item VALUES ({old});"
    write = f"REPLACE INTO item VALUES ({new})"
    oracle = database_with(f"{script} PRAGMA recursive_triggers = ON; {write}")
    database = database_with(script)

    watch = watch_for(with_other_nocase(schema_of(database)), write)
    database.execute(f"{watch.begin}; {write}; {watch.end}")

    [logged] = oracle.execute("SELECT what FROM log")
    assert database.execute("SELECT what FROM log").fetchall() == [logged]


@pytest.mark.parametrize(
    ("table", "index", "reason"),
    [
        (f"(code UNIQUE {NEWER})", "", "cannot be parsed"),
        ("(code UNIQUE, rowid, oid, _rowid_)", "", "hide the rowid"),
        ("(code)", "CREATE UNIQUE INDEX by_code ON item (lower(code))", "has an expression"),
        ("(code NOT NULL DEFAULT 1, twice AS (code * 2) UNIQUE)", "", "from a DEFAULT"),
    ],
)
def test_table_whose_replaced_rows_cannot_be_found(table, index, reason):
    schema = schema_from(script_with(table, index))

    with pytest.raises(NotSupportedError, match=reason):
        watch_for(schema)


def test_write_with_unknown_syntax_may_replace_or_keep_a_row():
    database = database_with(script_with("(code UNIQUE)", timing="BEFORE"))
    database.execute("INSERT INTO item VALUES (1)")
    watch = watch_for(schema_of(database), f"INSERT INTO item VALUES (1) {NEWER_SYNTAX}")

    with pytest.raises(apsw.SQLError, match="may keep the row"):
        database.execute(f"{watch.begin}; REPLACE INTO item VALUES (1)")


def test_watch_is_the_same_on_all_nodes():
    table = "(code NOT NULL DEFAULT (random()) UNIQUE)"

    watch = watch_for(schema_from(script_with(table, logged="CURRENT_DATE")))

    assert TRIGGER_TIME in watch.begin
    assert "random()" not in watch.begin
