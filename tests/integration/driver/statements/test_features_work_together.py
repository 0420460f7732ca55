"""Statements that need several features of the driver at once."""

import math

import pytest

from pyrqlite import Connection, IntegrityError, ProgrammingError, SerializationError
from tests.support.clients import query
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.mark.parametrize(
    "row", ["(a) VALUES (?)", "VALUES (NULL, ?, NULL, NULL)", "(a, id, b) VALUES (?, NULL, NULL)"]
)
def test_executemany_finds_the_key_at_any_place(
    client: Connection, other: Connection, row: str
) -> None:
    other.execute("CREATE TABLE d (id INTEGER PRIMARY KEY, a, at DEFAULT CURRENT_TIMESTAMP, b)")
    client.execute("INSERT INTO d (a) VALUES (0)")
    other.executemany(f"INSERT INTO d {row}", [(7,), (8,)])
    client.commit()
    assert query(other, "SELECT a, b FROM d ORDER BY id") == [(0, None), (7, None), (8, None)]
    with pytest.raises(ProgrammingError, match="1 values for 2 columns"):
        other.executemany("INSERT INTO t (a, b) VALUES (?)", [(7,)])


def test_executemany_with_two_rows_in_its_statement(client: Connection) -> None:
    sql = "INSERT INTO u (n) VALUES (?), (?)"
    assert client.executemany(sql, [(1, 2), (3, 4)]).rowcount == 4
    with pytest.raises(IntegrityError):
        client.executemany(sql, [(1, 2), (3, None)])


def test_executemany_with_returning_counts_its_rows(client: Connection) -> None:
    sql = "INSERT INTO plain (x) VALUES (?) RETURNING x, ?"
    assert client.executemany(sql, [(1, 2), (math.inf, 4)]).rowcount == 2


def test_returning_is_exact_with_any_expression(other: Connection) -> None:
    other.execute("CREATE TABLE d (at DATETIME)")
    sql = "INSERT INTO d VALUES (?) RETURNING at, ?, max(at, ?), (SELECT x'ff')"
    assert query(other, sql, 1, b"\xff", math.inf) == [(1, b"\xff", math.inf, b"\xff")]


def test_a_returned_value_from_a_subquery_is_validated(
    client: Connection, other: Connection
) -> None:
    assert query(client, "INSERT INTO t (a) VALUES ((SELECT count(*) FROM t)) RETURNING a") == [
        (0,)
    ]
    other.execute("INSERT INTO t (a) VALUES (0)")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize(
    "read",
    [
        "SELECT id FROM u WHERE name = 'new' AND n = 9",
        "SELECT u.id FROM t JOIN u ON u.name = t.b WHERE t.id = 1 AND u.n = 9",
    ],
)
def test_another_client_moves_a_changed_row_into_a_read(
    client: Connection, other: Connection, read: str
) -> None:
    other.executescript("INSERT INTO u VALUES (1, 'old', 0); INSERT INTO t VALUES (1, 0, 'new')")
    client.execute("UPDATE u SET n = 9 WHERE id = 1")
    assert query(client, read) == []
    assert other.execute("UPDATE u SET name = 'new' WHERE id = 1 AND n = 0").rowcount == 1
    with pytest.raises(SerializationError):
        client.commit()


def test_nothing_runs_in_the_sandbox_after_a_write_in_unknown_sql(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    other.execute("INSERT INTO t VALUES (1, 0, '')")
    assert query(client, "SELECT id FROM t") == [(1,)]
    with monkeypatch.context() as patch:  # as if Python's SQLite were too old for it
        patch.setattr("pyrqlite._plan.conflicts.read_write_sets.used_tables", lambda *_: None)
        client.execute("UPDATE t SET id = 1000")
    assert client.execute("DELETE FROM t WHERE id = 1").rowcount == 0
