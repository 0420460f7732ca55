"""The check of a table's parent keys fails exactly if SQLite would refuse every INSERT."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from pyrqlite._protocol.foreign_keys import check_parent_keys

CHILDREN = """
CREATE TABLE Shop (country REFERENCES country (code));
INSERT INTO shop VALUES ('an orphan');
CREATE TABLE unrelated (owner REFERENCES missing);
PRAGMA foreign_keys = ON;
"""
STATEMENTS = ["INSERT INTO shop VALUES (NULL)", check_parent_keys(["'shop'", "'dropped'"])]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "parent",
    [
        "",
        "CREATE TABLE country (code)",
        "CREATE TABLE country (name UNIQUE)",
        "CREATE TABLE country (code, PRIMARY KEY (code COLLATE NOCASE))",
        "CREATE VIEW country AS SELECT 1 AS code",
    ],
)
def test_unusable_key_is_refused(parent: str) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(CHILDREN + parent)
        for sql in STATEMENTS:
            with pytest.raises(sqlite3.OperationalError, match=r"(mismatch|no such).*country"):
                database.execute(sql)


def test_orphans_and_other_tables_are_ignored() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(CHILDREN + "CREATE TABLE COUNTRY (code UNIQUE)")
        for sql in STATEMENTS:
            database.execute(sql).fetchall()
