"""The SQL that makes a write fail on all nodes, run on plain SQLite."""

import apsw
import pytest

from pyrqlite._plan.guards.largest_key import assert_keys_left, chosen_keys
from pyrqlite._plan.guards.skipped_actions import orphan_watches
from pyrqlite._plan.guards.unseen_schema import unseen_schema_guard
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.write_guards import NO_GUARDS, is_guard_error
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import (
    NEWER_SYNTAX,
    database_with,
    schema_from,
    schema_of,
    with_other_nocase,
)


def error_of(database, statements):
    try:
        database.execute("; ".join(statements)).fetchall()
    except apsw.SQLError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("sql", "subject"),
    [
        ("INSERT INTO audited VALUES (1)", None),
        ("REPLACE INTO audited VALUES (1)", "a trigger"),
        (f"DELETE FROM audited {NEWER_SYNTAX}", "a trigger"),
        ("INSERT INTO stamped VALUES (1, ?)", None),
        ("INSERT INTO stamped (n) VALUES (1)", "a computed DEFAULT"),
        ("REPLACE INTO stamped VALUES (1, ?)", "a computed DEFAULT"),
        ("ALTER TABLE checked RENAME TO verified", None),
        ("ALTER TABLE checked ADD n CHECK (n > 0)", "a CHECK constraint"),
    ],
)
def test_user_who_cannot_read_the_schema(sql, subject):
    database = database_with("""
        CREATE TABLE audited (n);
        CREATE TRIGGER gone AFTER DELETE ON audited BEGIN SELECT 1; END;
        CREATE TABLE stamped (n, at NOT NULL DEFAULT CURRENT_DATE);
        CREATE TABLE checked (born CHECK (born <= CURRENT_DATE));
    """)

    error = error_of(database, unseen_schema_guard(parse(sql)))

    if subject is None:
        assert not error
    else:
        assert f"may use {subject}," in error


def family(code):
    return f"""
        CREATE TABLE country (id INTEGER PRIMARY KEY, code {code});
        CREATE TABLE owner (id INTEGER PRIMARY KEY);
        CREATE TABLE shop (
            country REFERENCES country (code) ON DELETE CASCADE,
            owner REFERENCES owner ON DELETE CASCADE
        );
        INSERT INTO country VALUES (1, 'fr');
    """


@pytest.mark.parametrize("collation", ["BINARY", "NOCASE", "RTRIM"])
@pytest.mark.parametrize("code", ["fr", "FR", "fr "])
def test_delete_fails_if_it_skips_a_cascade(collation, code):
    script = family(f"TEXT COLLATE {collation} UNIQUE")
    script += f"INSERT INTO shop VALUES ('{code}', NULL);"
    delete = "DELETE FROM country"
    oracle = database_with(f"{script} PRAGMA foreign_keys = ON; {delete}")
    has_cascaded = oracle.execute("SELECT count(*) FROM shop").get == 0
    database = database_with(script)

    [watch] = orphan_watches(parse(delete), with_other_nocase(schema_of(database)))

    database.execute(f"{watch.begin}; {delete}")
    assert bool(error_of(database, [watch.end])) is has_cascaded


@pytest.mark.parametrize(
    ("code", "sql"),
    [("UNIQUE", "REPLACE INTO country VALUES (1, 'fr')"), ("TEXT", "DELETE FROM country")],
    ids=["the parent is put back", "the key is not unique"],
)
def test_write_that_needs_no_watch(code, sql):
    assert orphan_watches(parse(sql), schema_from(family(code))) == []


@pytest.mark.parametrize(
    ("step", "is_chosen"), [("SELECT 1", False), ("INSERT INTO item VALUES (NULL)", True)]
)
def test_key_that_a_trigger_copies(step, is_chosen):
    schema = schema_from(f"""
        CREATE TABLE item (code);
        CREATE TABLE copy (id INTEGER PRIMARY KEY);
        CREATE TRIGGER copied AFTER INSERT ON item BEGIN INSERT INTO copy VALUES (new.code); END;
        CREATE TRIGGER other AFTER INSERT ON item BEGIN {step}; END;
    """)

    keys = chosen_keys(parse("INSERT INTO item VALUES (?)"), schema)

    assert ("copy" in keys.possible([(7,)])) is is_chosen
    assert "copy" in keys.possible([(None,)])


def test_sqlite_chooses_no_key_for_a_table_without_rowid():
    schema = schema_from("CREATE TABLE tag (name TEXT PRIMARY KEY) WITHOUT ROWID")

    assert not chosen_keys(parse("INSERT INTO tag (name) VALUES (?)"), schema).possible([("a",)])


def test_table_without_rowid_is_not_asked_for_the_keys_of_an_index():
    schema = schema_from("""
        CREATE VIRTUAL TABLE search USING fts5(body, content='', columnsize=0);
        CREATE TABLE search_vocab (word PRIMARY KEY) WITHOUT ROWID;
    """)

    assert assert_keys_left("search", schema) is None


LAST = 2**63 - 1
ADD = "INSERT INTO item (n) VALUES (1)"
PLACE = "INSERT INTO place (id, low, high) VALUES ({}, 0, 1)"
FILL = f"INSERT INTO item VALUES ({LAST}, 0)"


@pytest.mark.parametrize(
    ("writes", "is_refused"),
    [
        ([ADD, ADD, "DELETE FROM item"], False),
        ([ADD, FILL], False),
        ([FILL, "DELETE FROM item", ADD], False),
        ([FILL, ADD], True),
        ([FILL, ADD, "UPDATE log SET n = 1"], True),
        ([FILL, ADD, f"DELETE FROM item WHERE id = {LAST}"], True),
        ([FILL, ADD, "DROP TABLE item"], True),
        ([FILL, "REPLACE INTO item (n) VALUES (0)"], True),
        ([PLACE.format(LAST), PLACE.format(5)], False),
        ([PLACE.format(LAST), PLACE.format("NULL")], True),
    ],
)
def test_request_fails_if_sqlite_chooses_a_random_key(writes, is_refused):
    database = database_with("""
        CREATE TABLE item (id INTEGER PRIMARY KEY, n UNIQUE ON CONFLICT IGNORE);
        CREATE TABLE log (n);
        CREATE VIRTUAL TABLE place USING rtree(id, low, high);
    """)
    schema = schema_of(database)

    guards = NO_GUARDS
    request = []
    for sql in writes:
        plan = WritePlan(parse(sql), schema)
        guards = guards.next(plan, plan.chosen_keys.possible([()]), is_replayed=False)
        request += [*guards.statements, sql]

    error = error_of(database, [*request, *guards.closing])
    assert bool(error) is is_refused
    assert is_guard_error(error) is is_refused
