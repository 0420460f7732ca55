"""A new table's number in the sandbox may collide with another table's number on the server."""

import sqlite3
from contextlib import closing
from typing import Any

import pyrqlite

CHILD = "CREATE TABLE {} (id INTEGER PRIMARY KEY, parent INT REFERENCES parent ON DELETE CASCADE)"
OLD = [f"child{number}" for number in range(12)]
NEW = [f"new{number}" for number in range(8)]


def migrate(connection: Any) -> list[Any]:
    connection.executescript(
        ";".join(["CREATE TABLE parent (id INTEGER PRIMARY KEY)", *map(CHILD.format, OLD)])
    )
    connection.executescript(
        "INSERT INTO parent VALUES (1), (2); INSERT INTO child3 VALUES (1, 1), (2, 2)"
    )
    connection.execute("BEGIN")
    for name in ("late", *NEW):
        connection.execute(CHILD.format(name))
    connection.execute("INSERT INTO late VALUES (1, 1), (2, 2)")
    connection.execute("DELETE FROM parent WHERE id = 1")
    connection.commit()
    return [connection.execute(f"SELECT * FROM {name}").fetchall() for name in ("child3", "late")]


def test_delete_reaches_old_and_new_child_tables(fk_server: str) -> None:
    with (
        closing(sqlite3.connect(":memory:")) as oracle,
        closing(pyrqlite.connect(fk_server)) as connection,
    ):
        oracle.execute("PRAGMA foreign_keys = ON")
        assert migrate(connection) == migrate(oracle) == [[(2, 2)], [(2, 2)]]
