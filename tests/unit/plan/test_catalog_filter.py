"""A catalog query returns what it would return without the driver's tables."""

import pytest

from pyrqlite._plan.catalog_filter import as_in_file
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import database_with

TABLES = "CREATE TABLE wanted (name); INSERT INTO wanted VALUES ('wanted'), ('_pyrqlite_keys');"


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN", "RIGHT JOIN"])
def test_joins(join):
    sql = f"SELECT w.name, s.name FROM wanted w {join} sqlite_schema s ON s.name = w.name ORDER BY 1, 2"
    plain = database_with(TABLES)
    served = database_with(f"{TABLES} CREATE TABLE _pyrqlite_keys (name)")

    assert served.execute(as_in_file(parse(sql))).fetchall() == plain.execute(sql).fetchall()
