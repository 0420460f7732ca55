"""Loading rows and running statements in the client-side SQLite sandbox."""

import apsw

from pyrqlite._plan.binding.schema_copy import SchemaCopy, empty_copy
from pyrqlite._plan.conflicts.predicate import Predicate, layouts_of
from pyrqlite._plan.plan import plan
from pyrqlite._sandbox.run_result import SandboxRun
from pyrqlite._sandbox.sandbox import Sandbox
from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of


def copy_schema(schema: Schema) -> SchemaCopy:
    """Return a database with all objects of the schema, and no rows."""
    copy = empty_copy("UTF-8")
    copy.connection.pragma("foreign_keys", schema.enforces_foreign_keys)
    objects = (schema_object for own in schema.objects.values() for schema_object in own)
    copy.add(
        sorted(
            objects, key=lambda schema_object: (schema_object.kind != "table", schema_object.place)
        ),
        schema,
    )
    return copy


def test_a_row_without_its_parent_leaves_keys_enforced_and_statements_compiled() -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE product (id INTEGER PRIMARY KEY);
        CREATE TABLE shelf (id INTEGER PRIMARY KEY, product INTEGER REFERENCES product);
    """)
    schema = schema_of(database)
    sandbox = TransactionSandbox(schema, "UTF-8")
    update = plan(parse("UPDATE shelf SET product = 9 WHERE id = ?"), schema).sandbox
    compiled: list[int] = []

    def authorize(action: int, *_: object) -> int:
        compiled.append(action)
        return apsw.SQLITE_OK

    def load_and_update(key: int) -> SandboxRun:
        assert not isinstance(update, str)
        sandbox.load(Predicate("shelf", ("id",), (key,)), [(key, 1)])
        return sandbox.run(update, [(key,)], range(0), {}, on_progress=lambda: None)

    sandbox._sqlite.authorizer = authorize
    assert load_and_update(1).missing
    sandbox.reset()  # its hooks are committed now
    sandbox.load(Predicate("product", ("id",), (1,)), [(1,)])
    sandbox.load(Predicate("product", ("id",), (9,)), [])
    assert "FOREIGN KEY" in str(load_and_update(2).error)
    compiled.clear()
    assert "FOREIGN KEY" in str(load_and_update(3).error)
    assert apsw.SQLITE_UPDATE not in compiled


def test_fetched_rows_are_loaded_once_and_join_temp_rows() -> None:
    database = apsw.Connection(":memory:")
    database.execute("""
        PRAGMA foreign_keys = ON;
        CREATE TABLE product (id INTEGER PRIMARY KEY);
        CREATE TABLE shelf (id INTEGER PRIMARY KEY, product INTEGER REFERENCES product);
        CREATE TRIGGER no_shelf BEFORE INSERT ON shelf BEGIN SELECT RAISE(ABORT, 'fired'); END;
    """)
    schema = schema_of(database)
    sandbox, shelf = Sandbox(copy_schema(schema)), layouts_of(schema)["shelf"]
    sandbox.run("CREATE TEMP TABLE wanted (id INT)")
    join = "SELECT product FROM shelf JOIN wanted USING (id) ORDER BY id"

    sandbox.run("INSERT INTO wanted VALUES (?), (?)", [1, 3])
    assert sandbox.load(shelf, [(1, 7), (2, 8)]) == [(1, 7), (2, 8)]
    assert sandbox.load(shelf, [(2, 8), (3, 9)]) == [(3, 9)]
    assert sandbox.run(join) == ([("product", "integer")], [(7,), (9,)])

    assert sandbox.describe("DELETE FROM wanted WHERE id > ? RETURNING 1 AS n", 1) == [("n", "")]
    assert sandbox.describe("DELETE FROM wanted", 0) == []
    assert sandbox.run("SELECT id FROM wanted")[1] == [(1,), (3,)]
