"""On a shared file, each process has its own foreign key flag, whichever process serves the file."""

import io
import json
import sqlite3
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from rqlite_embedded import open_database
from tests.support.isolation import in_empty_folder as in_empty_folder

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY);
CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE);
INSERT INTO parent VALUES (1), (2), (3), (4), (5), (6);
INSERT INTO child SELECT id FROM parent;
"""
CHILDREN = "SELECT parent FROM child"


def expected_children(flag: bool, deleted: int) -> list[Any]:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(f"PRAGMA foreign_keys = {flag}; {SCHEMA}")
        oracle.execute("DELETE FROM parent WHERE id <= ?", [deleted])
        return oracle.execute(CHILDREN).fetchall()


@pytest.mark.main
@pytest.mark.parametrize("flag", [False, True])
def test_owner_has_the_other_flag(flag: bool) -> None:
    with (
        open_database("app.db", fk=not flag) as owner,
        closing(pyrqlite.connect("file:app.db", embedded={"fk": flag})),
        # A later connection follows the flag of the process's first connection.
        closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection,
    ):
        connection.executescript(SCHEMA)
        assert connection.execute("PRAGMA foreign_keys").fetchall() == [(flag,)]

        connection.execute("DELETE FROM parent WHERE id = 1")
        with connection.transaction():
            connection.execute("DELETE FROM parent WHERE id = 2")
        connection.executescript("DELETE FROM parent WHERE id = 3;")
        connection.admin.load(io.BytesIO(b"DELETE FROM parent WHERE id = 4;"))
        assert connection.execute(CHILDREN).fetchall() == expected_children(flag, 4)

        orphan = b'["INSERT INTO child VALUES (9)"]'
        [result] = json.loads(owner.handle("POST", "/db/execute", {}, orphan)[2])["results"]
        assert ("error" in result) == (not flag)


@pytest.mark.parametrize("flag", [False, True])
def test_successor_has_the_other_flag(flag: bool) -> None:
    first = open_database("app.db", fk=flag)
    with closing(
        pyrqlite.connect("file:app.db", autocommit=True, embedded={"fk": flag})
    ) as connection:
        connection.executescript(SCHEMA)
        connection.execute("DELETE FROM parent WHERE id = 1")

        first.close()
        with open_database("app.db", fk=not flag):
            connection.execute("DELETE FROM parent WHERE id = 2")
            assert connection.execute(CHILDREN).fetchall() == expected_children(flag, 2)
