"""Which writes of a script may use the volatile DEFAULT of a table that the script has created."""

import pytest

from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import database_with


@pytest.mark.parametrize(
    ("resolution", "sql"),
    [
        ("ABORT", "INSERT INTO log VALUES (1, 'given')"),
        ("ABORT", "INSERT INTO log (n) VALUES (1)"),
        ("ABORT", "REPLACE INTO log VALUES (1, NULL)"),
        ("REPLACE", "INSERT INTO log VALUES (1, NULL)"),
    ],
)
def test_prediction_matches_sqlite(resolution, sql):
    ddl = f"CREATE TABLE log (n, at NOT NULL ON CONFLICT {resolution} DEFAULT CURRENT_DATE)"
    definitions = ScriptDefinitions(Schema())
    definitions.add(parse(ddl).tree)

    stored = database_with(f"{ddl}; {sql}").execute("SELECT at FROM log").get

    assert definitions.may_use_new_default(parse(sql)) == (stored != "given")
