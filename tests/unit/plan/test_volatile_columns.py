"""Which data a trigger's clock or random value can reach, and which results depend on that data."""

import apsw
import pytest

from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL
from pyrqlite._plan.plan import plan
from pyrqlite._plan.volatile_columns import (
    VolatileColumns,
    decides_outcome,
    has_volatile_returning,
    may_read,
    reaches,
    volatile_after,
)
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import NEWER, NEWER_SYNTAX, schema_from, schema_of

pytestmark = pytest.mark.every_case

TABLES = """
    CREATE TABLE event (id INTEGER PRIMARY KEY, note);
    CREATE TABLE item (id TEXT PRIMARY KEY, code UNIQUE, slug UNIQUE, stamp, n);
    CREATE TABLE part (code REFERENCES item (code) ON UPDATE CASCADE, n);
    CREATE TABLE tag (name UNIQUE ON CONFLICT IGNORE, stamp);
    CREATE TABLE copy (value, at DEFAULT (random()));
    CREATE TABLE counter (n NOT NULL DEFAULT 0, at NOT NULL DEFAULT (random()));
    CREATE VIEW stamps AS SELECT stamp FROM item;
    CREATE VIEW days AS SELECT date(n) AS day FROM item;
    CREATE VIRTUAL TABLE search USING fts5(body);
"""
EVENT = parse("INSERT INTO event (note) VALUES ('a')")


def schema_with(body: str = "SELECT 1", when: str = "1") -> Schema:
    database = apsw.Connection(":memory:")
    database.execute(TABLES)
    database.execute(f"CREATE TRIGGER logged AFTER INSERT ON event WHEN {when} BEGIN {body}; END")
    return schema_of(database)


def columns(names: str) -> VolatileColumns:
    """Parse "table.column", or "table" if even its set of rows is volatile."""
    parts = [name.partition(".") for name in names.split()]
    return frozenset((table, column or None) for table, _, column in parts)


@pytest.mark.parametrize(
    ("body", "earlier", "added"),
    [
        ("UPDATE item SET stamp = random(), n = 1", "", "item.stamp"),
        ("UPDATE item SET slug = random()", "", "item.slug"),
        ("UPDATE item SET n = 1 WHERE stamp", "item.stamp", "item.n"),
        ("INSERT INTO copy (value) VALUES (1)", "", "copy.at"),
        ("INSERT INTO copy VALUES ((SELECT stamp FROM stamps), 0)", "item.stamp", "copy.value"),
        ("INSERT INTO copy VALUES ((SELECT stamp FROM stamps), 0)", "item.n", ""),
        ("INSERT INTO copy VALUES ((SELECT day FROM days), 0)", "", "copy.value"),  # n may be 'now'
        ("INSERT INTO copy VALUES (new.note, 0)", "event.note", "copy.value"),
        ("INSERT INTO counter VALUES (new.note, new.note)", "", ""),
        ("INSERT OR REPLACE INTO counter VALUES (new.note, new.note)", "", "counter.at"),
        # These values may decide which rows exist.
        ("UPDATE item SET id = random()", "", "item"),
        ("UPDATE item SET rowid = random()", "", "item"),
        ("UPDATE item SET code = random()", "", "item"),
        ("UPDATE part SET code = random()", "", "part"),
        ("UPDATE tag SET stamp = random()", "", "tag"),
        ("UPDATE OR IGNORE item SET stamp = random()", "", "item"),
        ("UPDATE OR REPLACE item SET slug = random()", "", "item"),
        ("INSERT INTO search VALUES (random())", "", "search"),
        ("INSERT OR IGNORE INTO item (slug) VALUES ('a')", "item.slug", "item"),
        ("INSERT INTO item (slug) VALUES ('a') ON CONFLICT DO NOTHING", "item.slug", "item"),
        ("INSERT INTO item (slug) VALUES ('a')", "item.slug", ""),
        ("INSERT OR IGNORE INTO item (slug) VALUES ('a')", "item.stamp", ""),
    ],
)
def test_what_a_trigger_makes_volatile(body: str, earlier: str, added: str) -> None:
    after = volatile_after(EVENT, schema_with(body), columns(earlier))

    assert after == columns(f"{earlier} {added}")


@pytest.mark.parametrize(
    ("sql", "added"),
    [
        ("ALTER TABLE item RENAME TO article", "article"),
        ("ALTER TABLE item RENAME stamp TO at", "item"),
        ("ALTER TABLE part RENAME TO piece", ""),
        ("CREATE TABLE saved AS SELECT stamp FROM item", "saved"),
        ("CREATE TABLE saved AS SELECT n FROM item", ""),
        ("INSERT INTO part (n) VALUES (1) RETURNING (SELECT stamp FROM item)", ""),
        ("DELETE FROM missing", WRITES_ALL),
    ],
)
def test_what_a_later_statement_makes_volatile(sql: str, added: str) -> None:
    after = volatile_after(parse(sql), schema_with(), columns("item.stamp"))

    assert after == columns(f"item.stamp {added}")


@pytest.mark.parametrize(
    ("when", "condition", "volatile", "is_decided"),
    [
        ("1", "new.note = 'b'", "item.stamp", False),
        ("1", "new.note = 'b'", "event", True),
        ("1", "new.note = 'b'", WRITES_ALL, True),
        ("1", "new.note > unixepoch()", "", True),
        ("new.note > unixepoch()", "1", "", True),
        ("1", "new.note = 'b'", "event.note", True),
        ("1", "EXISTS (SELECT * FROM stamps)", "item.stamp", True),
        ("1", "EXISTS (SELECT 1 FROM item)", "item", True),
    ],
)
def test_raise_that_depends_on_a_volatile_value(
    when: str, condition: str, volatile: str, is_decided: bool
) -> None:
    schema = schema_with(f"SELECT RAISE(ABORT, 'no') WHERE {condition}", when)

    assert decides_outcome(EVENT, schema, columns(volatile)) is is_decided


def test_write_to_a_table_with_volatile_rows_has_a_volatile_outcome():
    assert decides_outcome(EVENT, schema_with(), columns("event"))


def test_unknown_syntax_may_have_a_volatile_outcome():
    trigger = f"CREATE TRIGGER logged AFTER INSERT ON event {NEWER} BEGIN SELECT 1; END"
    write = parse(f"DELETE FROM event {NEWER_SYNTAX}")

    assert decides_outcome(write, schema_with(), columns("item.stamp"))
    assert decides_outcome(EVENT, schema_from(TABLES + trigger), columns("item.stamp"))


def test_raise_after_a_step_that_uses_a_volatile_table() -> None:
    schema = schema_with("DELETE FROM item; SELECT RAISE(ABORT, 'no') WHERE (SELECT n FROM part)")

    assert decides_outcome(EVENT, schema, columns("item"))
    assert not decides_outcome(EVENT, schema, columns("tag"))


@pytest.mark.parametrize(
    ("sql", "volatile", "is_read"),
    [
        ("SELECT n FROM item", "item.stamp", False),
        ("SELECT * FROM stamps", "item.stamp", True),
        ("SELECT n FROM item", "item", True),
        ("SELECT n FROM item", WRITES_ALL, True),
        ("SELECT item.n FROM item JOIN tag USING (stamp)", "item.stamp", True),
        ("SELECT rowid FROM search('a')", "item.stamp", True),
        ("SELECT * FROM missing", "item.stamp", True),
    ],
)
def test_query_that_may_read_a_volatile_value(sql: str, volatile: str, is_read: bool) -> None:
    assert may_read(parse(sql), schema_with(), columns(volatile)) is is_read


@pytest.mark.parametrize(
    ("sql", "volatile", "is_reached"),
    [
        ("SELECT n FROM item", "item.stamp", True),
        ("SELECT n FROM part", "item.stamp", False),
        ("SELECT n FROM part", WRITES_ALL, True),
        ("SELECT n FROM missing", "item.stamp", True),
        ("SELECT n FROM missing", "", False),
    ],
)
def test_query_that_uses_a_volatile_table(sql: str, volatile: str, is_reached: bool) -> None:
    rw_sets = plan(parse(sql), schema_with()).rw_sets.wide

    assert reaches(columns(volatile), rw_sets) is is_reached


def test_everything_is_volatile_if_the_schema_is_unknown() -> None:
    nothing = columns("")

    assert volatile_after(EVENT, None, nothing) == columns(WRITES_ALL)
    assert volatile_after(parse("CREATE TABLE t AS SELECT 1"), None, nothing) == columns("t")
    assert has_volatile_returning(EVENT, None, nothing)
    assert may_read(EVENT, None, nothing)
    assert decides_outcome(EVENT, None, nothing)
