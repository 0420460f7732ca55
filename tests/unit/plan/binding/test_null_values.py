"""Whether a write may store NULL in a column, compared with what SQLite stores."""

import pytest

from pyrqlite._plan.binding.null_values import may_be_null, values_for
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import database_with, schema_of

TABLES = """
    CREATE TABLE item (name NOT NULL, note, result);
    CREATE TABLE tag (label NOT NULL);
    INSERT INTO item VALUES ('tea', NULL, 0);
"""


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE item SET result = note",
        "UPDATE item SET result = name, note = NULL",
        "UPDATE item SET result = coalesce(note, name)",
        "UPDATE item SET result = coalesce(NULL, note)",
        "UPDATE item SET result = rowid",
        "UPDATE item SET result = name || note",
        "UPDATE item SET result = nullif('a', 'a')",
        "UPDATE item SET result = (SELECT n FROM (SELECT NULL AS n))",
        "INSERT INTO item (name, result) SELECT 1, n FROM (SELECT NULL AS n)",
        "INSERT INTO item (name, result) SELECT * FROM (SELECT 1, NULL)",
        "INSERT INTO item (name, result) VALUES (1, 1), (2, NULL)",
        "UPDATE item SET result = upper(name)",
        "UPDATE item SET result = upper(note)",
        "UPDATE item SET result = typeof(note)",
        "UPDATE item SET result = date('now', '+1 day')",
        "UPDATE item SET result = date('now', name)",
        "UPDATE item SET result = date('tomorrow')",
        "INSERT INTO item (name, result) SELECT name, label FROM item JOIN tag",
        "INSERT INTO item (name, result) SELECT name, label FROM item LEFT JOIN tag",
    ],
)
def test_prediction_matches_sqlite(sql):
    database = database_with(TABLES)
    schema = schema_of(database)
    write = parse(sql).tree

    values = values_for({"result"}, write, schema.tables["item"])
    is_predicted = any(may_be_null(value, write, schema) for value in values)

    database.execute(sql)
    assert is_predicted == database.execute("SELECT max(result IS NULL) FROM item").get
