"""Databases that answer queries about a schema which only the transaction has."""

from pyrqlite._sandbox.catalog_copies import FullList, objects_of, table_copy
from pyrqlite._sql.schema import SchemaObject
from tests.support.sqlite_oracle import schema_from

NAMES = "SELECT name FROM sqlite_master"


def test_copy_describes_a_table_and_its_counter():
    schema = schema_from("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, code UNIQUE)")
    for table, columns in (("t", ["id", "code"]), ("sqlite_sequence", ["name", "seq"])):
        copy = table_copy(objects_of([table], schema), "UTF-8")
        _, rows = copy.run("SELECT name FROM pragma_table_info(?)", [table])
        assert [name for (name,) in rows] == columns


def test_table_that_the_client_cannot_create_has_no_copy():
    broken = SchemaObject("table", "t", "t", "CREATE VIRTUAL TABLE t USING missing (x)", 1)
    assert table_copy([broken], "UTF-8") is None


def test_only_the_drivers_triggers_are_left_out():
    schema = schema_from("""
        CREATE TABLE t (x);
        CREATE INDEX _pyrqlite_index ON t (x);
        CREATE TRIGGER own AFTER INSERT ON t BEGIN SELECT 1; END;
        CREATE TRIGGER _pyrqlite_capture AFTER INSERT ON t BEGIN SELECT 1; END
    """)
    assert {entry.name for entry in objects_of(["t"], schema)} == {"t", "_pyrqlite_index", "own"}


def test_full_list_has_the_servers_order_and_follows_the_schema():
    committed = schema_from("CREATE TABLE old (x); CREATE TABLE older (x)")
    first = schema_from("CREATE TABLE new (x); CREATE TABLE older (x); CREATE TABLE old (x)")
    full_list = FullList()

    copy = full_list.of(first, committed, "UTF-8")
    assert copy.run(NAMES)[1] == [("old",), ("older",), ("new",)]
    assert full_list.of(first, committed, "UTF-8") is copy

    second = schema_from("CREATE TABLE other (x)")
    assert full_list.of(second, None, "UTF-8").run(NAMES)[1] == [("other",)]
