"""With `trusted_schema` off, the driver finds the virtual tables that SQLite rejects."""

import apsw
import pytest

from pyrqlite._plan.effects.untrusted_schema import stored_uses
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import database_with, schema_from, schema_of

TABLES = """
    CREATE TABLE event (n);
    CREATE TABLE log (n);
    CREATE VIRTUAL TABLE search USING fts5(body);
    CREATE VIEW pragma_notes AS SELECT n FROM log;
    CREATE TRIGGER noted INSTEAD OF INSERT ON pragma_notes BEGIN SELECT 1; END;
"""
INSERT = "INSERT INTO event VALUES (1)"


def with_trigger(step):
    return f"{TABLES} CREATE TRIGGER logged AFTER INSERT ON event BEGIN {step}; END"


@pytest.mark.parametrize(
    "step",
    [
        "SELECT * FROM log, search, json_each('[]')",
        "SELECT * FROM pragma_notes",
        "INSERT INTO pragma_notes VALUES (1)",
        "SELECT * FROM missing",
        "SELECT * FROM (WITH pragma_own AS (SELECT 1) SELECT * FROM pragma_own)",
        "SELECT * FROM pragma_table_list",
        "SELECT * FROM dbstat('main')",
    ],
)
def test_unsafe_tables(step):
    database = database_with(with_trigger(step))
    uses = stored_uses(parse(INSERT), schema_of(database))

    error = ""
    try:
        database.execute(f"PRAGMA trusted_schema = OFF; {INSERT}")
    except apsw.SQLError as raised:
        error = str(raised)

    assert bool(uses.unsafe_tables) == ("unsafe use" in error)


def test_operator_counts_as_its_function():
    schema = schema_from(with_trigger("SELECT lower(new.n) REGEXP 'a'"))

    assert stored_uses(parse(INSERT), schema).functions == {"regexp"}
