"""A trigger that calls a Python function blocks only the writes that can fire it."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from pyrqlite import sqlite3

REPLACE = "REPLACE INTO toy (id, box, name) VALUES (1, 1, 'x')"


@pytest.fixture(params=["upper", "shout"])
def connection(request: pytest.FixtureRequest, fk_server: str) -> Iterator[sqlite3.Connection]:
    """The triggers call a function that replaces a built-in function, or a new function."""
    function = request.param
    with closing(sqlite3.connect(fk_server, isolation_level=None)) as opened:
        opened.create_function(function, 1, str.upper)
        opened.create_function("slug", 1, str.lower)
        body = f"BEGIN INSERT INTO history VALUES ({function}(old.name)); END"
        opened.executescript(f"""
            CREATE TABLE box (id INTEGER PRIMARY KEY);
            CREATE TABLE toy (id INTEGER PRIMARY KEY, box REFERENCES box ON DELETE CASCADE, name, tag);
            CREATE TABLE review (toy);
            CREATE TABLE history (name);
            INSERT INTO box VALUES (1);
            INSERT INTO toy VALUES (1, 1, 'ü', NULL);
            CREATE TRIGGER removed AFTER DELETE ON toy {body};
            CREATE TRIGGER renamed AFTER UPDATE OF name ON toy {body}
        """)
        yield opened


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_other_writes_work(connection: sqlite3.Connection, begin: str) -> None:
    connection.execute(begin)
    connection.execute("INSERT INTO review (toy) VALUES (1)")
    connection.execute("INSERT INTO toy (name) VALUES ('Y')")
    connection.execute(REPLACE)
    connection.execute("UPDATE toy SET tag = 'new'")
    connection.execute("UPDATE toy SET tag = slug(name) WHERE id = 2")
    connection.execute("DELETE FROM box")
    connection.commit()
    connection.executescript("UPDATE toy SET box = NULL; DELETE FROM review")

    assert connection.execute("SELECT name, tag FROM toy").fetchall() == [("x", "new"), ("Y", "y")]


def test_writes_that_fire_the_trigger_are_refused(connection: sqlite3.Connection) -> None:
    for script in (
        "UPDATE toy SET name = 'x'",
        "INSERT INTO toy (id) VALUES (1) ON CONFLICT DO UPDATE SET name = 'x'",
        "PRAGMA foreign_keys = ON; DELETE FROM box",
        f"PRAGMA recursive_triggers = ON; {REPLACE}",
        "CREATE TRIGGER clear AFTER INSERT ON review BEGIN DELETE FROM toy; END;"
        "INSERT INTO review (toy) VALUES (1)",
    ):
        with pytest.raises(sqlite3.NotSupportedError):
            connection.executescript(script)

    assert connection.execute("SELECT * FROM history").fetchall() == []
