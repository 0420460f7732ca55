"""A watched write without `recursive_triggers` does what SQLite does with that setting."""

from contextlib import closing
from dataclasses import replace
from random import Random
from typing import Any

import apsw
import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.effects.pragma_effects import RECURSION, schema_for_write
from pyrqlite._plan.guards.replaced_rows import REPLACED_ROW, replace_watches
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.generators import replaces
from tests.support.sqlite_oracle import schema_of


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
        planned = schema_for_write(statement, schema, {RECURSION})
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
