"""When triggers and views are pinned or renewed, and which inputs a request gives them."""

from itertools import permutations

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.determinism.pinning.renewal import renewal_for
from pyrqlite._plan.determinism.pinning.trigger_inputs import inputs_of
from pyrqlite._plan.determinism.pinning.trigger_text import pin
from pyrqlite._plan.determinism.pinning.write_pins import NO_PINS
from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._sql.schema import Trigger, View
from pyrqlite._sql.statement import parse
from pyrqlite._sql.volatile_functions import Volatility
from tests.support.sqlite_oracle import NEWER, database_with, schema_from, schema_of

TABLES = """
    CREATE TABLE item (day);
    CREATE TABLE log (what, at DEFAULT CURRENT_TIMESTAMP);
    CREATE TABLE spare (n);
"""
AUDIT = "CREATE TRIGGER audit AFTER INSERT ON item BEGIN INSERT INTO log (what) VALUES (1); END;"
DAYS = "CREATE VIEW days AS SELECT date(day) AS day FROM item;"
INSERT = parse("INSERT INTO item VALUES (1)")


def pinned_database(script, name):
    database = database_with(script)
    database.execute("CREATE TABLE _pyrqlite_versions (name, n)")
    database.execute(renewal_for([name], schema_of(database)).sql)
    return database


def test_triggers_are_not_renewed_beside_one_that_cannot_be_created_again():
    later = f"CREATE TRIGGER later AFTER DELETE ON item {NEWER} BEGIN SELECT 1; END"

    assert renewal_for(["audit"], schema_from(TABLES + AUDIT + later)) is None


def test_view_is_not_pinned_if_its_trigger_cannot_be_created_again():
    later = f"CREATE TRIGGER later INSTEAD OF DELETE ON days {NEWER} BEGIN SELECT 1; END"
    schema = schema_from(TABLES + DAYS + later)

    pinned = pin(schema.views["days"], schema)

    assert (pinned.sql, pinned.unpinned) == (None, Volatility.CLOCK)


@pytest.mark.parametrize(
    "code",
    [
        View("days", "CREATE VIEW days AS SELECT /*pyrqlite*/ date(day) AS day FROM item"),
        Trigger(
            "audit",
            "item",
            "CREATE TRIGGER audit AFTER INSERT ON item BEGIN"
            " /*pyrqlite*/ UPDATE spare SET n = date(new.day); END",
        ),
    ],
    ids=["view", "trigger"],
)
def test_text_that_could_not_be_restored_is_not_pinned(code):
    pinned = pin(code, schema_from(TABLES))

    assert (pinned.sql, pinned.unpinned) == (None, Volatility.CLOCK)


def test_pinned_view_is_restored_for_a_new_index():
    copy = (
        "CREATE TRIGGER copy AFTER INSERT ON item BEGIN INSERT INTO spare SELECT * FROM days; END"
    )
    database = pinned_database(TABLES + DAYS + copy, "days")
    database.execute("CREATE INDEX by_day ON item (date(day))")
    schema = schema_of(database)

    database.execute(renewal_for(inputs_of(INSERT, schema).triggers, schema).sql)

    assert schema_of(database).views["days"].pinned_sql is None


@pytest.mark.parametrize(("table", "is_renewed"), [("log", True), ("spare", False)])
def test_only_ddl_on_its_tables_renews_a_trigger(table, is_renewed):
    schema = schema_of(pinned_database(TABLES + AUDIT, "audit"))
    pins = NO_PINS

    for statement in parse(f"ALTER TABLE {table} ADD extra"), INSERT:
        pins = pins.next(statement, inputs_of(statement, schema), schema, schema)

    assert bool(pins.statements) is is_renewed


def test_ddl_affects_a_trigger_that_is_pinned_for_a_former_default():
    database = pinned_database(TABLES + AUDIT, "audit")
    database.execute("DROP TABLE log; CREATE TABLE log (what, at)")
    definitions = ScriptDefinitions(schema_of(database))
    assert not definitions.affects(INSERT)

    definitions.add(parse("ALTER TABLE item ADD extra").tree)

    assert definitions.affects(INSERT)


def schema_with_rowid_reader(resolution):
    return schema_from(f"""{TABLES} {AUDIT}
        CREATE TRIGGER link AFTER UPDATE ON item BEGIN
            INSERT {resolution} INTO spare VALUES (1);
            UPDATE log SET what = last_insert_rowid();
        END
    """)


@pytest.mark.parametrize(("verb", "rowid"), [("UPDATE", None), ("UPDATE OR IGNORE", 7)])
def test_last_rowid_is_sent_only_if_an_insert_may_be_skipped(verb, rowid):
    inputs = inputs_of(parse(f"{verb} item SET day = 1"), schema_with_rowid_reader(""))

    assert inputs.rowid(7) == rowid


@pytest.mark.parametrize("writes", list(permutations([INSERT, parse("UPDATE item SET day = 1")])))
def test_request_has_the_last_rowid_if_any_write_needs_it(writes):
    schema = schema_with_rowid_reader("OR IGNORE")
    first, second = (inputs_of(write, schema) for write in writes)

    inputs = first.union(second)

    assert inputs.rowid(7) == 7
    with pytest.raises(NotSupportedError, match="trigger link calls last_insert_rowid"):
        inputs.rowid(None)
