"""A transaction with many INSERTs commits exactly the rows that it saw."""

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError
from tests.support.clients import query

INSERT = "INSERT INTO t(a, b) VALUES (?, ?) RETURNING id"


def insert(connection: Connection, count: int) -> list[int]:
    """Insert `count` rows and return their keys."""
    return [query(connection, INSERT, number, f"'{number}")[0][0] for number in range(count)]


def test_committed_rows_and_keys_match_observed(client: Connection, other: Connection) -> None:
    keys = insert(client, 300)
    assert keys == list(range(1, 301))
    seen = query(client, "SELECT * FROM t ORDER BY id")
    assert seen == [(key, key - 1, f"'{key - 1}") for key in keys]
    client.commit()
    assert query(other, "SELECT * FROM t ORDER BY id") == seen


def test_explicit_keys_need_not_be_consecutive(client: Connection, other: Connection) -> None:
    for number in range(1, 21):
        client.execute("INSERT INTO t VALUES (?, ?, ?)", (number * 10 % 21, number, "x"))
        client.execute("INSERT INTO k VALUES (?, ?)", (f"key {number}", number))
    assert query(client, "SELECT sum(id), sum(a), count(*) FROM t") == [(210, 210, 20)]
    assert query(client, "SELECT sum(value) FROM k") == [(210,)]
    client.commit()
    assert query(other, "SELECT id FROM t WHERE a = 3") == [(9,)]


def test_interleaved_inserts_into_several_tables(client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE of_t (id INTEGER PRIMARY KEY, t INTEGER REFERENCES t)")
    for number in range(1, 21):
        client.execute("UPDATE u SET n = 1 WHERE id = ?", (number,))
        client.execute("INSERT INTO u(id, name) VALUES (?, ?)", (number, f"n{number}"))
        client.execute("INSERT INTO t(a) VALUES (?)", (number,))
        client.execute("INSERT INTO of_t(t) VALUES (?)", (number,))
    joined = "SELECT u.name, t.id, of_t.id FROM u JOIN t ON t.a = u.id JOIN of_t ON of_t.t = t.id"
    expected = [(f"n{number}", number, number) for number in range(1, 21)]
    assert query(client, f"{joined} ORDER BY 2") == expected
    client.commit()
    assert query(other, f"{joined} ORDER BY 2") == expected


def test_child_is_never_inserted_before_parent(client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE of_u (id INTEGER PRIMARY KEY, u INTEGER REFERENCES u)")
    client.execute("INSERT INTO of_u(u) VALUES (?)", (None,))
    for number in range(1, 9):
        client.execute("INSERT INTO u(id) VALUES (?)", (number,))
        client.execute("INSERT INTO of_u(u) VALUES (?)", (number,))
    assert query(client, "SELECT sum(u) FROM of_u") == [(36,)]
    client.rollback()


def test_update_of_missing_row_conflicts_with_concurrent_insert(
    client: Connection, other: Connection
) -> None:
    client.execute("UPDATE t SET a = 1 WHERE id = 1")
    client.execute("INSERT INTO u(id) VALUES (1)")
    other.execute("INSERT INTO t(id) VALUES (1)")
    assert query(client, "SELECT id FROM u") == [(1,)]
    with pytest.raises(SerializationError, match="UPDATE t SET a = 1"):
        client.commit()
    assert query(other, "SELECT id FROM u") == []


def test_values_of_every_kind(client: Connection, other: Connection) -> None:
    values = [
        None,
        1,
        -(2**63),
        2**63 - 1,
        1.0,
        0.1,
        1e300,
        "",
        "é\0",
        "x'00'",
        b"",
        b"\0\xff",
        "[1]",
    ]
    for value in values:
        client.execute("INSERT INTO plain VALUES (1, ?)", (value,))
    expected = [(type(value), value) for value in values]
    for key, value in enumerate(values):
        client.execute("INSERT INTO u(id, name) VALUES (?, ?)", (key, value))
    found = [row[0] for row in query(client, "SELECT y FROM plain ORDER BY rowid")]
    assert [(type(value), value) for value in found] == expected
    client.commit()
    found = [row[0] for row in query(other, "SELECT y FROM plain ORDER BY rowid")]
    assert [(type(value), value) for value in found] == expected


def test_savepoints_cut_between_rows(client: Connection, other: Connection) -> None:
    insert(client, 6)
    client.execute("SAVEPOINT s")
    insert(client, 6)
    client.execute("ROLLBACK TO s")
    keys = insert(client, 2)
    assert min(keys) > 6  # a rollback may leave a gap
    assert query(client, "SELECT count(*) FROM t") == [(8,)]
    client.commit()
    assert query(other, "SELECT count(*), max(id) FROM t") == [(8, keys[-1])]


def test_row_that_fails_leaves_the_others(client: Connection) -> None:
    for number in range(6):
        client.execute("INSERT INTO u(name) VALUES (?)", (f"n{number}",))
    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO u(name) VALUES (?)", ("n3",))
    client.execute("INSERT INTO u(name) VALUES (?)", ("n6",))
    assert query(client, "SELECT count(*) FROM u") == [(7,)]
    client.commit()


def test_key_taken_by_another_client_conflicts_early(client: Connection, other: Connection) -> None:
    insert(client, 6)
    other.execute("INSERT INTO t(id) VALUES (2)")
    with pytest.raises(SerializationError, match="INSERT INTO t"):
        query(client, "SELECT count(*) FROM t")
    client.rollback()


def test_triggers_fire_for_each_row(client: Connection, other: Connection) -> None:
    other.execute(
        "CREATE TRIGGER log AFTER INSERT ON t BEGIN INSERT INTO plain VALUES (new.id, new.a); END"
    )
    insert(client, 10)
    expected = [(number + 1, number) for number in range(10)]
    assert query(client, "SELECT * FROM plain") == expected
    client.commit()
    assert query(other, "SELECT * FROM plain") == expected


def test_table_named_json_each(client: Connection, other: Connection) -> None:
    other.execute("CREATE TABLE json_each (a)")
    insert(client, 10)
    assert query(client, "SELECT count(*) FROM t") == [(10,)]
    client.commit()
