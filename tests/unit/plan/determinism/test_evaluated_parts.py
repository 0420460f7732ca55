"""The stored SQL that a statement evaluates, compared with the calls that SQLite makes."""

import apsw
import pytest

from pyrqlite._plan.determinism.evaluated_parts import evaluated_parts
from pyrqlite._sql import tree
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of

DDL = """
    PRAGMA foreign_keys = ON;
    CREATE TABLE checked (n CHECK (seen('n', n)), m, note, twice AS (m * 2) CHECK (seen('twice', twice)));
    CREATE TABLE typed (n INT CHECK (seen('typed', n))) STRICT;
    CREATE TABLE filled (n NOT NULL DEFAULT (seen('filled', 1)), m DEFAULT (seen('nullable', 1)));
    CREATE TABLE lenient (n NOT NULL ON CONFLICT REPLACE DEFAULT (seen('lenient', 1)));
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (parent DEFAULT (seen('child', 1)) REFERENCES parent ON DELETE SET DEFAULT);
    CREATE VIEW texts AS SELECT id, seen('view', id) AS body FROM parent;
    CREATE TRIGGER added INSTEAD OF INSERT ON texts BEGIN SELECT 1; END;
    CREATE TRIGGER edited INSTEAD OF UPDATE ON texts BEGIN SELECT old.body; END;
    CREATE VIRTUAL TABLE search USING fts5(body, content=texts, content_rowid=id);
    INSERT INTO checked VALUES (1, 1, 1);
    INSERT INTO typed VALUES (1);
    INSERT INTO filled VALUES (1, 1);
    INSERT INTO parent VALUES (1), (2);
    INSERT INTO child VALUES (2);
    INSERT INTO search (search) VALUES ('rebuild');
"""


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE checked SET n = 2, m = 2",
        "DELETE FROM checked",
        "ALTER TABLE checked ADD extra",
        "ALTER TABLE checked ADD extra CHECK (extra > 0)",
        "ALTER TABLE checked ADD extra AS (n) NOT NULL",
        "ALTER TABLE typed RENAME n TO m",
        "INSERT INTO filled (m) VALUES (1)",
        "INSERT INTO filled VALUES (1, NULL)",
        "REPLACE INTO filled VALUES (NULL, NULL)",
        "UPDATE OR REPLACE filled SET m = NULL",
        "INSERT INTO lenient VALUES (NULL)",
        "DELETE FROM parent WHERE id = 2",
        "REPLACE INTO texts VALUES (3, 'a')",
        "UPDATE texts SET id = 3",
        "DELETE FROM search WHERE rowid = 1",
        "INSERT INTO search (rowid, body) VALUES (3, 'a')",
        "INSERT INTO search (search) VALUES ('rebuild')",
        "INSERT INTO search (search) VALUES ('optimize')",
        "CREATE TABLE copy AS SELECT * FROM texts",
    ],
)
def test_parts_have_the_calls_that_sqlite_makes(sql):
    called = set()

    def seen(label, value):
        called.add(label)
        return value

    database = apsw.Connection(":memory:")
    database.create_scalar_function("seen", seen, flags=apsw.SQLITE_INNOCUOUS)
    database.execute(DDL)
    parts = evaluated_parts(parse(sql), schema_of(database))
    called.clear()

    database.execute(sql)

    calls = [call for part in parts for call in part.node.walk(tree.FunctionCall)]
    assert {call.arguments[0].value for call in calls} == called
