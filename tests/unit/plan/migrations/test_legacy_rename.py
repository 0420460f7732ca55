"""A legacy rename drops no view whose definition the driver cannot parse."""

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.migrations.legacy_rename import legacy_steps
from pyrqlite._sql.schema import Schema, SchemaObject, Table, View
from pyrqlite._sql.statement import parse_once
from tests.support.sqlite_oracle import NEWER, schema_from

# This stands for the syntax of a later SQLite.
VIEW = "CREATE VIEW later AS SELECT name FROM tag QUALIFY rank() OVER () = 1"


def test_unknown_syntax_is_refused() -> None:
    schema = Schema(
        tables={"tag": Table("tag", "table", "CREATE TABLE tag (name)")},
        views={"later": View("later", VIEW)},
        objects={"later": [SchemaObject("view", "later", "later", VIEW, 2)]},
    )
    rename = parse_once("ALTER TABLE tag RENAME TO label")

    with pytest.raises(NotSupportedError, match="cannot create later again"):
        legacy_steps(rename, schema, has_foreign_keys=True)


def test_trigger_with_unknown_syntax_is_refused():
    schema = schema_from(f"""
        CREATE TABLE tag (name);
        CREATE TABLE log (name);
        CREATE TRIGGER later AFTER INSERT ON log {NEWER} BEGIN SELECT 1; END;
    """)

    with pytest.raises(NotSupportedError, match="cannot create later again"):
        legacy_steps(parse_once("ALTER TABLE tag RENAME TO label"), schema, has_foreign_keys=True)


def test_user_who_cannot_read_the_schema_is_refused():
    with pytest.raises(NotSupportedError, match="permission to read the schema"):
        legacy_steps(parse_once("ALTER TABLE tag RENAME TO label"), None, has_foreign_keys=True)


@pytest.mark.parametrize(
    "rename", ["ALTER TABLE tag RENAME TO label", "ALTER TABLE post RENAME TO post"]
)
def test_invalid_rename_is_left_to_sqlite(rename):
    schema = schema_from("CREATE TABLE post (tag REFERENCES tag, reply_to REFERENCES post)")

    steps = legacy_steps(parse_once(rename), schema, has_foreign_keys=False)

    assert [step.text for step in steps] == [rename]
