"""The statements that are refused while the nodes have different versions of SQLite."""

import apsw
import pytest

from pyrqlite._plan.binding.statement_shape import runs_stored_sql
from pyrqlite._plan.version_dependence import changes_constraint, version_dependence
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import NEWER_SYNTAX, schema_from, schema_of

pytestmark = [pytest.mark.main, pytest.mark.every_case]
DDL = """
    CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT, posts INT);
    CREATE TABLE post (id INTEGER PRIMARY KEY, author INT REFERENCES author, body TEXT, day TEXT);
    CREATE INDEX post_author ON post (author);
    CREATE VIRTUAL TABLE search USING fts5(body, name);
    CREATE TRIGGER added AFTER INSERT ON post BEGIN
        INSERT INTO search (rowid, body, name)
        VALUES (new.id, new.body, (SELECT name FROM author WHERE id = new.author));
    END;
    CREATE TRIGGER edited AFTER UPDATE ON post BEGIN
        DELETE FROM search WHERE rowid = old.id;
        INSERT INTO search (rowid, body, name)
        SELECT new.id, new.body, name FROM author WHERE id = new.author;
    END;
    CREATE TRIGGER removed AFTER DELETE ON post BEGIN DELETE FROM search WHERE rowid = old.id; END;
    CREATE TRIGGER renamed AFTER UPDATE OF name ON author BEGIN
        DELETE FROM search WHERE rowid IN (SELECT id FROM post WHERE author = new.id);
        INSERT INTO search (rowid, body, name) SELECT id, body, new.name FROM post WHERE author = new.id;
    END;

    CREATE TABLE log (n);
    CREATE VIEW names AS SELECT id, name FROM author;
    CREATE TRIGGER forget INSTEAD OF DELETE ON names BEGIN INSERT INTO log VALUES (old.id); END;
    CREATE TABLE bill (day, due AS (date(day, 'end of month')));
    CREATE TABLE visit (day);
    CREATE INDEX visit_week ON visit (date(day, 'weekday -1'));
    CREATE TABLE rent (n, due DEFAULT (date('2027-01-31', '+1 month', 'floor')));

    CREATE TABLE line (price, count, note, total AS (price * count));
    CREATE TRIGGER early BEFORE UPDATE OF count ON line WHEN new.total BEGIN SELECT 1; END;
    CREATE TRIGGER late AFTER UPDATE ON line BEGIN INSERT INTO log VALUES (new.total); END;
    CREATE TRIGGER former BEFORE UPDATE ON line BEGIN INSERT INTO log VALUES (old.total + new.price); END;
    CREATE TRIGGER swept BEFORE UPDATE ON line BEGIN DELETE FROM log WHERE n < 0; END;
    CREATE TRIGGER made BEFORE INSERT ON line BEGIN INSERT INTO log VALUES (new.total); END;
"""
ACCEPTED = [
    "INSERT INTO post (author, body) VALUES (?, ?), (?, ?) RETURNING id",
    "UPDATE post SET body = ? WHERE author = ?",
    "UPDATE post SET body = CASE WHEN id = ? THEN ? END WHERE id IN (?, ?)",
    "UPDATE author SET name = ? WHERE id = ?",
    "DELETE FROM post WHERE post.id IN (?, ?)",
    "DELETE FROM post WHERE id IN (SELECT p.id FROM post p JOIN author a ON a.id = p.author WHERE a.name = ?)",
    "DELETE FROM post WHERE id IN (SELECT rowid FROM search WHERE search MATCH ?)",
    "DELETE FROM post WHERE id IN (SELECT id FROM post ORDER BY day, id LIMIT 5)",
    "DELETE FROM author WHERE NOT EXISTS (SELECT 1 FROM post WHERE author = author.id LIMIT 1)",
    "DELETE FROM author WHERE id IN (SELECT p.author FROM post p GROUP BY p.author HAVING count(p.id) > 1)",
    "UPDATE author SET posts = (SELECT count(p.id) FROM post p WHERE p.author = author.id GROUP BY p.author)",
    "INSERT INTO log SELECT coalesce(max(id), 0) + 1 FROM post",
    "UPDATE post SET day = date(day, 'start of month', 'weekday 0'), body = format('%%j %d', 1)",
    "INSERT INTO log SELECT body FROM post ORDER BY day, id",
    "INSERT INTO log SELECT 1 UNION ALL SELECT 2",
    "UPDATE log SET n = column2 FROM (VALUES (1, 2)) AS _pyrqlite_rows WHERE log.rowid = column1",
    "UPDATE line SET note = ?",
    "INSERT INTO line (price) VALUES (?)",
    "INSERT INTO rent VALUES (?, ?)",
    "CREATE VIEW due AS SELECT date('2027-01-08', 'end of month')",
]
REFUSED = {
    "UPDATE post SET day = datetime(day, '+24:00')": "gives datetime()",
    "UPDATE post SET day = date('2027-02-30', '+1 day')": "gives date()",
    "UPDATE post SET body = printf('%5j', body)": "gives printf()",
    "INSERT INTO bill VALUES (?)": "a generated column of bill gives date()",
    "DELETE FROM visit": "index visit_week gives date()",
    "INSERT INTO rent (n) VALUES (?)": "the DEFAULT of rent.due gives date()",
    "ALTER TABLE log ADD due AS (date(n, 'end of year'))": "gives date()",
    "UPDATE line SET count = ?": "trigger early reads a generated column",
    "INSERT INTO log VALUES (sqlite_version())": "reads the version",
    "INSERT INTO log VALUES (json_array((SELECT json_array(1))))": "nest a subquery's JSON",
    "DELETE FROM post WHERE id IN (SELECT id FROM post ORDER BY day LIMIT 5)": "in an order",
    "UPDATE author SET name = (SELECT body FROM post WHERE author = author.id)": "in an order",
    "UPDATE author SET posts = (SELECT sum(day) FROM post)": "in an order",
    "UPDATE author SET posts = (SELECT count(*) FROM names WHERE name > author.name)": "in an order",
    "UPDATE author SET posts = post.id FROM post WHERE post.author = author.id": "in an order",
    "DELETE FROM author WHERE id IN (SELECT id FROM post GROUP BY author)": "in an order",
    "DELETE FROM author WHERE id IN (SELECT row_number() OVER () FROM post)": "in an order",
    "INSERT INTO author (id) SELECT id FROM post": "in an order",
    "INSERT INTO search (body) SELECT body FROM post": "in an order",
    "INSERT INTO search SELECT body, day FROM post": "in an order",
    "REPLACE INTO search (rowid, body) SELECT 1, n FROM log": "in an order",
    "INSERT INTO log (rowid, n) SELECT id, body FROM post": "in an order",
    "INSERT INTO names (id) SELECT id FROM post": "in an order",
    "DELETE FROM author WHERE id IN (SELECT id + max(author) FROM post)": "in an order",
    "DELETE FROM author WHERE (id, name) IN (SELECT * FROM names GROUP BY name)": "in an order",
    "WITH t AS (SELECT n FROM log) UPDATE log SET n = (SELECT max(n) FROM t)": "in an order",
    "DELETE FROM names": "in an order",
}


@pytest.fixture(scope="module")
def schema() -> Schema:
    return schema_from(DDL)


@pytest.mark.parametrize("sql", ACCEPTED)
def test_accepted(schema: Schema, sql: str) -> None:
    assert version_dependence(parse(sql), schema).reason([]) is None


@pytest.mark.parametrize(("sql", "reason"), list(REFUSED.items()))
def test_refused(schema: Schema, sql: str, reason: str) -> None:
    assert reason in str(version_dependence(parse(sql), schema).reason([]))


@pytest.mark.parametrize(
    ("sql", "is_refused"),
    [
        ("REPLACE INTO folder VALUES (4, 'tax', 2)", True),
        ("UPDATE folder SET id = 5 WHERE id = 4", True),
        ("UPDATE OR REPLACE owner SET id = 2 WHERE id = 1", True),
        ("INSERT INTO folder VALUES (4, 'tax', 2)", False),
        ("UPDATE folder SET name = 'tax', parent = 2 WHERE id = 4", False),
        ("DELETE FROM folder WHERE id = 2", False),
        ("UPDATE owner SET id = 2 WHERE id = 1", False),
        ("REPLACE INTO owner VALUES (1)", False),
        ("UPDATE OR REPLACE share SET rowid = 2", False),
    ],
)
def test_changed_parents(sql: str, is_refused: bool) -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE folder (id INTEGER PRIMARY KEY, name UNIQUE, parent REFERENCES folder ON DELETE SET NULL);
        CREATE TABLE owner (id INTEGER PRIMARY KEY);
        CREATE TABLE share (owner REFERENCES owner ON UPDATE CASCADE);
    """)
    reason = version_dependence(parse(sql), schema_of(database)).reason([])
    assert (reason is not None) == is_refused


def test_unknown_form_of_alter_table_is_not_taken_for_a_constraint():
    statement = parse(f"ALTER TABLE log {NEWER_SYNTAX}")

    assert not changes_constraint(statement)
    assert not runs_stored_sql(statement, has_foreign_keys=True)
