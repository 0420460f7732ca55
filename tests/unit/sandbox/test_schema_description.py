"""The sandbox's schema after each step of a migration is SQLite's, and is read only in part."""

import apsw
import pytest

from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of

SHOP = """
CREATE TABLE Customer (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer REFERENCES Customer, total);
CREATE INDEX by_customer ON orders (customer);
CREATE TABLE audit (note);
CREATE TABLE unused (a);
CREATE VIEW totals AS SELECT customer, sum(total) FROM orders GROUP BY 1;
CREATE TRIGGER logged AFTER DELETE ON CUSTOMER BEGIN INSERT INTO audit VALUES (old.name); END;
"""
STEPS = [
    'CREATE TABLE "Étiquette" (id INTEGER PRIMARY KEY AUTOINCREMENT, name)',
    'CREATE UNIQUE INDEX by_name ON "ÉTIQUETTE" (name)',
    "DROP TABLE unused",
    "CREATE TABLE search_docsize (a)",
    "CREATE VIRTUAL TABLE search USING fts5(body, columnsize=0)",
    "ALTER TABLE orders ADD COLUMN paid DEFAULT 0",
    "DROP INDEX by_customer",
    "ALTER TABLE Customer RENAME TO client",
    "ALTER TABLE orders RENAME COLUMN total TO amount",
    "DROP TRIGGER logged",
    "DROP VIEW totals",
    "CREATE TABLE totals (n INT) STRICT",
    "DROP TABLE search",
    "CREATE TABLE unused (b)",
]


def contents(schema: Schema) -> object:
    tables = {
        name: (table.kind, table.sql, table.columns, table.indexes, len(table.triggers))
        for name, table in schema.tables.items()
    }
    objects = {name: list(group) for name, group in schema.objects.items()}
    views = {name: view.sql for name, view in schema.views.items()}
    triggers = {name: trigger.sql for name, trigger in schema.triggers_by_name.items()}
    return tables, len(schema.tables), objects, views, triggers


def shop() -> tuple[apsw.Connection, TransactionSandbox]:
    sqlite = apsw.Connection(":memory:")
    sqlite.execute(SHOP)
    return sqlite, TransactionSandbox(schema_of(sqlite), "UTF-8")


@pytest.mark.parametrize("stride", [1, 3, len(STEPS)])
def test_schemas_match_sqlite(stride: int) -> None:
    sqlite, sandbox = shop()
    described = sandbox.describe_after(None)
    history = []
    for number, step in enumerate(STEPS, 1):
        sqlite.execute(step)
        sandbox.define(parse(step), is_accepted=True)
        if number % stride == 0:
            described = sandbox.describe_after(described)
            history.append((described.schema, contents(schema_of(sqlite))))

    for schema, expected in history:
        assert contents(schema) == expected


def test_rollback_and_new_sandbox_restore_the_schema() -> None:
    sqlite, sandbox = shop()
    expected = contents(schema_of(sqlite))
    sandbox.savepoint()
    for step in STEPS:
        sandbox.define(parse(step), is_accepted=True)
    described = sandbox.describe_after(None)

    sandbox.rollback_to(0)
    assert contents(sandbox.describe_after(described).schema) == expected
    other = TransactionSandbox(described.base, "UTF-8")
    assert contents(other.describe_after(described).schema) == expected


def test_unchanged_table_is_not_read_again() -> None:
    _, sandbox = shop()
    sandbox.define(parse("CREATE TABLE first (a)"), is_accepted=True)
    before = sandbox.describe_after(None)

    sandbox.define(parse("CREATE TABLE second (a)"), is_accepted=True)
    after = sandbox.describe_after(before)
    assert after.schema.tables["first"] is before.schema.tables["first"]
    assert "second" not in before.schema.tables
