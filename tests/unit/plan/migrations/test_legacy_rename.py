"""A legacy rename drops no view whose definition the driver cannot parse."""

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.migrations.legacy_rename import legacy_steps
from pyrqlite._sql.schema import Schema, SchemaObject, Table, View
from pyrqlite._sql.statement import parse_once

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
