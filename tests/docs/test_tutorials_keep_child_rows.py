"""A program that follows a migration tutorial keeps its own foreign key setting."""

import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from tests.support.pages import reader, track

pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform == "win32", reason="the pages' commands are for a POSIX shell"),
]

# These edits give each tutorial's program a cascade, and make it replace the parent row in each run.
SQLITE3 = {
    "connection.commit()\n": """
connection.execute("CREATE TABLE IF NOT EXISTS sale (item REFERENCES stock ON DELETE CASCADE)")
connection.execute("INSERT OR REPLACE INTO stock SELECT * FROM stock")
connection.execute("INSERT INTO sale VALUES ('tea')")
connection.commit()
"""
}
SQLALCHEMY = {
    'ForeignKey("customer.id")': 'ForeignKey("customer.id", ondelete="CASCADE")',
    "    session.add(Order(": """
    session.connection().exec_driver_sql("INSERT OR REPLACE INTO customer SELECT * FROM customer")
    session.add(Order(""",
}


def follow(heading: str, edits: dict[str, str], folder: Path, query: str) -> int:
    """Follow a track of the tutorial, and run `query` on its cluster."""
    original, *others = track(heading)
    program = original.text
    for old, new in edits.items():
        assert old in program
        program = program.replace(old, new)

    with reader(folder) as follower:
        for step in (replace(original, text=program), *others):
            follower.follow(step)

        assert follower.cluster is not None
        with closing(pyrqlite.connect(follower.cluster.url, autocommit=True)) as connection:
            [(count,)] = connection.execute(query).fetchall()
    return int(count)


def test_sqlite3(tmp_path: Path) -> None:
    assert follow("Move a `sqlite3` script", SQLITE3, tmp_path, "SELECT count(*) FROM sale") == 4


def test_sqlalchemy(tmp_path: Path) -> None:
    query = "SELECT count(*) FROM orders"
    assert follow("Move a SQLAlchemy application", SQLALCHEMY, tmp_path, query) == 4
