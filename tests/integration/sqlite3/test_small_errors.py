"""Invalid arguments and values have the same effects as in `sqlite3`."""

import sqlite3
from contextlib import closing

import pytest

import pyrqlite.sqlite3


@pytest.fixture(params=["", None])
def connections(request, target):
    with (
        closing(sqlite3.connect(":memory:", isolation_level=request.param)) as oracle,
        closing(pyrqlite.sqlite3.connect(target, isolation_level=request.param)) as connection,
    ):
        for each in (oracle, connection):
            each.execute("CREATE TABLE item (id INTEGER PRIMARY KEY AUTOINCREMENT, value)")
        yield oracle, connection
        connection.rollback()


@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize("value", [2**70, "\ud800"], ids=["overflow", "surrogate"])
def test_counters_after_a_value_that_cannot_be_bound(connections, position, value):
    rows = [(1,), (2,)]
    rows.insert(position, (value,))
    counters = "SELECT changes(), last_insert_rowid(), count(*) FROM item"

    seen = []
    for connection in connections:
        with pytest.raises((OverflowError, UnicodeEncodeError)):
            connection.executemany("INSERT INTO item (value) VALUES (?)", rows)
        seen.append((int(connection.total_changes), connection.execute(counters).fetchone()))
    assert seen[1] == seen[0]


def test_numeric_placeholder_is_a_name(connections):
    for connection in connections:
        with pytest.raises(sqlite3.ProgrammingError, match="sequence"):
            connection.execute("SELECT :1", (7,))
        assert connection.execute("SELECT :1", {"1": 7}).fetchone() == (7,)
        assert connection.execute("SELECT ?1", (7,)).fetchone() == (7,)


def test_negative_sizes(connections):
    cursor = connections[1].execute("VALUES (1), (2), (3)")
    with pytest.raises(ValueError, match="0 or more"):
        cursor.fetchmany(-1)
    with pytest.raises(ValueError, match=r"negative|positive"):
        cursor.arraysize = -1

    assert cursor.fetchmany(0) == []
    assert cursor.fetchmany() == [(1,)]
    cursor.arraysize = 2
    assert cursor.fetchmany() == [(2,), (3,)]


def test_exhausted_autoincrement(connections):
    for connection in connections:
        connection.executescript("INSERT INTO item (id) VALUES (9223372036854775807)")
        with pytest.raises(sqlite3.OperationalError) as raised:
            connection.execute("INSERT INTO item (id) VALUES (NULL)")
        assert raised.value.sqlite_errorname == "SQLITE_FULL"
