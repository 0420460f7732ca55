"""A dump of an older SQLite's file has the values that it shows for added columns."""

import sqlite3
from contextlib import closing

import pytest

from pyrqlite.admin._backup.sql_dump import dump

COLUMNS = [
    "TEXT DEFAULT 0.00",
    "VARCHAR(9) DEFAULT -1.50",
    "TEXT DEFAULT +1.50",
    "TEXT DEFAULT (2.50)",
    "TEXT DEFAULT 1e2",
    "TEXT DEFAULT 007",
    "TEXT DEFAULT '0.00'",
    "TEXT DEFAULT (CAST(1.50 AS TEXT))",
    "TEXT DEFAULT (CAST(1.50 AS REAL))",
    "DEFAULT (CAST(CAST(-1.50 AS TEXT) AS BLOB))",
    "BLOB DEFAULT 1.50",
    "DEFAULT 1.50",
]


@pytest.mark.skipif(sqlite3.sqlite_version_info >= (3, 55), reason="needs an older SQLite")
def test_rows_that_are_older_than_their_column(tmp_path):
    path = str(tmp_path / "backup.db")
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(":memory:")) as copy:
        source.executescript("CREATE TABLE sale (id); INSERT INTO sale VALUES (1)")
        for number, column in enumerate(COLUMNS):
            source.execute(f"ALTER TABLE sale ADD COLUMN fee_{number} {column}")

        copy.executescript("\n".join(dump(path)))

        for sql in "SELECT * FROM sale", "SELECT sql FROM sqlite_schema":
            assert copy.execute(sql).fetchall() == source.execute(sql).fetchall()
