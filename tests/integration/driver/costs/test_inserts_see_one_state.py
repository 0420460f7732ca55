"""An explicit transaction never sees concurrent changes that contradict its earlier INSERTs."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support.clients import query, write_by_queue
from tests.support.meter import count_requests

SCHEMA = """
CREATE TABLE team (id INTEGER PRIMARY KEY AUTOINCREMENT, n INT);
CREATE TABLE person (name TEXT PRIMARY KEY, team_id INT REFERENCES team);
CREATE TABLE task (id INTEGER PRIMARY KEY, n INT);
CREATE TABLE note (about);
INSERT INTO team VALUES (1, 0);
"""


@pytest.fixture
def other(connection: Connection) -> Connection:
    connection.executescript(SCHEMA)
    return connection


@pytest.fixture
def client(url: str, other: Connection) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        connection.execute("BEGIN")
        yield connection
        connection.rollback()


@pytest.fixture(params=["sandbox", "dry run"])
def each_way(request: pytest.FixtureRequest) -> None:
    if request.param == "dry run":
        request.getfixturevalue("without_sandbox")


@pytest.mark.usefixtures("each_way")
def test_new_row_does_not_see_children_of_concurrent_duplicate(
    client: Connection, other: Connection
) -> None:
    client.execute("INSERT INTO person VALUES ('ada', NULL)")
    other.execute("INSERT INTO person VALUES ('ada', 1)")
    other.execute("INSERT INTO note VALUES ('ada')")
    with pytest.raises(SerializationError, match="INSERT INTO person"):
        query(client, "SELECT * FROM note WHERE about = 'ada'")


def test_concurrent_use_of_reserved_key_conflicts(client: Connection, other: Connection) -> None:
    key = client.execute("INSERT INTO team (n) VALUES (1)").lastrowid
    other.execute("INSERT INTO team VALUES (?, 2)", (key,))
    other.execute("INSERT INTO note VALUES (?)", (key,))
    with pytest.raises(SerializationError, match="INSERT INTO team"):
        query(client, "SELECT * FROM note WHERE about = ?", key)


@pytest.mark.parametrize("table", ["team", "task"])
@pytest.mark.parametrize("level", ["SERIALIZABLE", "DEFERRED"])
@pytest.mark.usefixtures("each_way")
def test_concurrent_use_of_generated_key_conflicts(
    url: str, other: Connection, table: str, level: str
) -> None:
    with closing(pyrqlite.connect(url, isolation_level=level)) as one:
        one.execute("BEGIN")
        key = one.execute(f"INSERT INTO {table} (n) VALUES (1)").lastrowid
        # Queued writes ignore the lock.
        write_by_queue(other, f"INSERT INTO {table} VALUES (?, 2)", (key,))
        write_by_queue(other, "INSERT INTO note VALUES (?)", (key,))
        with pytest.raises(SerializationError, match=f"INSERT INTO {table}"):
            query(one, "SELECT * FROM note WHERE about = ?", key)
        one.rollback()


def test_insert_may_reuse_key_deleted_in_same_transaction(url: str, other: Connection) -> None:
    with closing(pyrqlite.connect(url, isolation_level="DEFERRED")) as one:
        one.execute("BEGIN")
        one.execute("DELETE FROM team")
        one.execute("DELETE FROM sqlite_sequence")
        assert one.execute("INSERT INTO team (n) VALUES (1)").lastrowid == 1
        write_by_queue(other, "UPDATE team SET n = 2 WHERE id = 1")
        assert query(one, "SELECT * FROM note") == []
        one.commit()
    assert query(other, "SELECT * FROM team") == [(1, 1)]


@pytest.mark.usefixtures("each_way")
def test_concurrent_delete_of_new_rows_parent_conflicts(
    client: Connection, other: Connection
) -> None:
    client.execute("INSERT INTO person VALUES ('ada', 1)")
    other.execute("DELETE FROM team WHERE id = 1")
    if query(other, "PRAGMA foreign_keys") == [(0,)]:
        assert query(client, "SELECT * FROM team") == []
    else:
        with pytest.raises(SerializationError, match="INSERT INTO person"):
            query(client, "SELECT * FROM team")


def test_unrelated_writes_cost_at_most_one_revalidation(
    client: Connection, other: Connection
) -> None:
    key = client.execute("INSERT INTO team (n) VALUES (1)").lastrowid or 0
    client.execute("INSERT INTO person VALUES ('ada', 1)")
    query(client, "SELECT * FROM note")
    other.execute("UPDATE team SET n = n + 1 WHERE id = 1")
    sent = count_requests(client)
    query(client, "SELECT * FROM note")
    assert len(sent.requests) == 1
    other.execute("INSERT INTO team VALUES (?, 2)", (key + 1024,))  # same conflict range
    sent.requests.clear()
    for _ in range(3):
        query(client, "SELECT * FROM note")
    assert len(sent.requests) == 3 + 1
    client.commit()


@pytest.mark.usefixtures("without_sandbox")
def test_dry_run_is_not_repeated_for_own_constraint_check(
    client: Connection, other: Connection
) -> None:
    client.execute("INSERT INTO person VALUES ('ada', NULL)")
    sent = count_requests(client)
    for name in "bcd":
        other.execute("INSERT INTO person VALUES (?, NULL)", (name.upper(),))
        client.execute("INSERT INTO person VALUES (?, NULL)", (name,))
    assert len(sent.requests) == 3 + 3  # including the other client's requests
    client.commit()
