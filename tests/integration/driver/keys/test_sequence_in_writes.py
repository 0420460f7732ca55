"""`sqlite_sequence` includes reserved keys, so a write must not use it to find a row's key."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from tests.support.servers import RunningServer

LAST = "(SELECT seq FROM sqlite_sequence WHERE name = 'parent')"


@pytest.fixture
def connection(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url)) as made:
        made.executescript(
            "CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, n); CREATE TABLE child (parent)"
        )
        yield made
        made.rollback()


def test_a_child_gets_no_reserved_key(connection: pyrqlite.Connection) -> None:
    connection.execute("INSERT INTO parent (n) VALUES (0)")
    with pytest.raises(pyrqlite.NotSupportedError, match="use lastrowid"):
        connection.execute(f"INSERT INTO child VALUES ({LAST})")


def test_the_sequence_can_be_reset(connection: pyrqlite.Connection) -> None:
    connection.execute("INSERT INTO parent (n) VALUES (0)")
    connection.execute("DELETE FROM parent")
    connection.execute("DELETE FROM sqlite_sequence WHERE name = 'parent'")
    assert connection.execute("INSERT INTO parent (n) VALUES (0)").lastrowid == 1


def test_a_trigger_finds_the_next_key(connection: pyrqlite.Connection) -> None:
    connection.executescript(
        "CREATE TRIGGER announced BEFORE INSERT ON parent BEGIN "
        f"INSERT INTO child VALUES (coalesce({LAST}, 0) + 1); END"
    )
    for _ in range(2):
        connection.execute("INSERT INTO parent (n) VALUES (0)")
        connection.executemany("INSERT INTO parent (n) VALUES (?)", [(1,), (2,)])
        connection.commit()
    keys = connection.execute("SELECT id FROM parent ORDER BY 1").fetchall()
    assert connection.execute("SELECT parent FROM child ORDER BY 1").fetchall() == keys
