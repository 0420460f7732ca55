"""What the sandbox leaves to the server, and what it may run itself."""

import pytest

from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.sandboxing.index_steps import failing_triggers
from pyrqlite._plan.sandboxing.json_subtypes import may_nest_stored_values
from pyrqlite._plan.sandboxing.operand_checks import numeric_operands
from pyrqlite._plan.sandboxing.sandbox_plan import plan_on_new_tables
from pyrqlite._plan.sandboxing.supported_sql import (
    is_supported_call,
    is_supported_ddl,
    is_supported_rounding,
)
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_from

BELOW_HALF = 0.49999999999999994
REINDEX = "REPLACE INTO search (rowid, body) VALUES (new.id, 'a')"


@pytest.mark.parametrize(
    ("foreign_keys", "action", "step", "sql", "may_fail"),
    [
        # A foreign key action runs the trigger with ABORT instead of its REPLACE.
        ("ON", "CASCADE", REINDEX, "UPDATE author SET id = 2", True),
        ("OFF", "CASCADE", REINDEX, "UPDATE author SET id = 2", False),
        ("ON", "NO ACTION", REINDEX, "UPDATE author SET id = 2", False),
        ("ON", "CASCADE", REINDEX, "UPDATE post SET id = 2", False),
        (
            "ON",
            "CASCADE",
            "INSERT INTO search (body) VALUES ('a')",
            "UPDATE post SET id = 2",
            False,
        ),
    ],
)
def test_trigger_that_may_repeat_a_rowid_in_an_index(foreign_keys, action, step, sql, may_fail):
    schema = schema_from(f"""
        PRAGMA foreign_keys = {foreign_keys};
        CREATE TABLE author (id INTEGER PRIMARY KEY);
        CREATE TABLE post (id INTEGER PRIMARY KEY, author REFERENCES author ON UPDATE {action});
        CREATE VIRTUAL TABLE search USING fts5(body);
        CREATE VIEW posts AS SELECT id FROM post;
        CREATE TRIGGER edited AFTER UPDATE ON post BEGIN {step}; END;
        CREATE TRIGGER viewed INSTEAD OF UPDATE ON posts BEGIN {REINDEX}; END;
    """)

    failing = failing_triggers(parse(sql).tree, list(schema.triggers_by_name.values()), schema)

    assert failing == ({"edited"} if may_fail else set())


def test_operand_that_must_match_an_index_is_not_checked():
    schema = schema_from("CREATE TABLE item (price, tax); CREATE INDEX net ON item (price * 2)")
    query = parse("SELECT 1 FROM item WHERE price * 2 = 4 AND tax * 2 = 4")

    assert list(map(query.text_of, numeric_operands(query.tree, schema))) == ["tax"]


def test_update_that_reads_its_new_table_needs_the_server_only_to_follow_an_index():
    table = "CREATE TABLE item (n, rank)"
    indexed = schema_from(f"{table}; CREATE INDEX by_n ON item (n)")
    update = "UPDATE item SET rank = (SELECT max(rank) + 1 FROM item)"
    filtered = parse(f"{update} WHERE n > 0")

    assert plan_on_new_tables(parse(update), indexed).target.name == "item"
    assert plan_on_new_tables(filtered, schema_from(table)).target.name == "item"
    with pytest.raises(NeedsServer, match="order of rows"):
        plan_on_new_tables(filtered, indexed)


@pytest.mark.parametrize(("value", "is_supported"), [("n", True), ("CAST(n AS REAL)", False)])
def test_table_from_a_query(value, is_supported):
    ddl = parse(f"CREATE TABLE copy AS SELECT {value} FROM item")

    assert is_supported_ddl(ddl.tree) is is_supported


@pytest.mark.parametrize(
    ("arguments", "is_supported"),
    [
        ([BELOW_HALF, 2], True),
        ([BELOW_HALF, 0], False),
        ([BELOW_HALF, "0"], False),
        ([str(BELOW_HALF)], False),
        (["0.5"], True),
        ([], True),
    ],
)
def test_rounding_on_which_versions_disagree(arguments, is_supported):
    assert is_supported_call("round", arguments, 0.0) is is_supported


def test_blob_is_rounded_like_its_text():
    assert is_supported_rounding(b"0.5")
    assert not is_supported_rounding(str(BELOW_HALF).encode())


NEST = "INSERT INTO log VALUES (json_array(new.data))"


@pytest.mark.parametrize(
    ("column", "trigger", "may_nest"),
    [
        ("extra", "AFTER UPDATE ON item BEGIN SELECT new.data; END", False),
        ("extra CHECK (json_array(data) <> '')", "AFTER DELETE ON log BEGIN SELECT 1; END", True),
        ("extra AS (json_array(data))", "AFTER DELETE ON log BEGIN SELECT 1; END", True),
        ("extra CHECK (json_array(extra) <> '')", "AFTER DELETE ON log BEGIN SELECT 1; END", False),
        ("extra", f"AFTER UPDATE ON item BEGIN {NEST}; END", True),
        ("extra", f"AFTER INSERT ON item BEGIN {NEST}; END", False),
        ("extra", "AFTER UPDATE ON item BEGIN INSERT INTO copy VALUES (new.data); END", True),
        ("extra", "AFTER UPDATE ON item BEGIN INSERT INTO copy VALUES (1); END", False),
        ("extra", "AFTER UPDATE ON item BEGIN UPDATE item SET extra = new.data; END", False),
    ],
)
def test_stored_sql_that_nests_an_updated_json_value(column, trigger, may_nest):
    schema = schema_from(f"""
        CREATE TABLE item (data, {column});
        CREATE TABLE copy (data);
        CREATE TABLE log (data);
        CREATE TRIGGER copied AFTER INSERT ON copy BEGIN {NEST}; END;
        CREATE TRIGGER own {trigger};
    """)
    update = parse("UPDATE item SET data = json('[]')").tree

    assert may_nest_stored_values(update, schema, {"data"}) is may_nest
