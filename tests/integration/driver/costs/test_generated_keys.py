"""The driver assumes that a generated key is unused only while it validates that assumption."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, SerializationError
from tests.support.clients import query, write_by_queue

SCHEMA = """
CREATE TABLE job (id INTEGER PRIMARY KEY {}, name UNIQUE, n DEFAULT 0 CHECK (n >= 0));
CREATE TABLE note (job);
INSERT INTO job VALUES (1, 'a', 0);
"""
any_level = pytest.mark.parametrize("level", ["SERIALIZABLE", "DEFERRED"])


@pytest.fixture(params=["", "AUTOINCREMENT"])
def other(url: str, request: pytest.FixtureRequest) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA.format(request.param))
        yield connection


@pytest.fixture
def client(url: str, other: Connection) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        yield connection
        connection.rollback()


@any_level
@pytest.mark.parametrize(
    "failing",
    [
        "INSERT INTO job (name) VALUES ('a')",
        "INSERT INTO job (name, n) VALUES ('c', -1) ON CONFLICT DO NOTHING",
        "REPLACE INTO job (name, n) VALUES ('c', -1)",
    ],
)
def test_failed_insert_does_not_assume_its_key_is_unused(
    url: str, other: Connection, level: str, failing: str
) -> None:
    with closing(pyrqlite.connect(url, isolation_level=level)) as one:
        one.execute("BEGIN")
        with pytest.raises(IntegrityError):
            one.execute(failing)
        # A queued write ignores the lock.
        write_by_queue(other, "INSERT INTO job VALUES (2, 'b', 0)")
        assert one.execute("UPDATE job SET name = 'c' WHERE id = 2").rowcount == 1
        one.commit()


@pytest.mark.usefixtures("short_transactions")
def test_key_of_row_skipped_by_trigger_is_validated(client: Connection, other: Connection) -> None:
    other.execute(
        "CREATE TRIGGER named BEFORE INSERT ON job WHEN new.name = '' BEGIN SELECT RAISE(IGNORE); END"
    )
    client.execute("INSERT INTO job (name) VALUES ('')")
    assert query(client, "SELECT * FROM job WHERE id = 2") == []
    client.execute("INSERT INTO note VALUES ('there is no second job')")
    other.execute("INSERT INTO job VALUES (2, 'b', 0)")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("short_transactions")
def test_reservation_moves_the_key_of_a_pipeline(client: Connection, other: Connection) -> None:
    with other.transaction():
        other.execute("INSERT INTO job (name) VALUES ('b')")
    with client.pipeline():
        client.execute("INSERT INTO job (name) VALUES ('mine')")
    [(key,)] = query(client, "SELECT id FROM job WHERE name = 'mine'")
    client.execute("INSERT INTO note VALUES (?)", (key,))
    with other.transaction():
        other.execute("INSERT INTO job (name) VALUES ('theirs')")
        with pytest.raises(SerializationError):
            client.commit()


@any_level
def test_reserved_key_taken_by_another_client_conflicts(
    url: str, other: Connection, level: str
) -> None:
    with closing(pyrqlite.connect(url, isolation_level=level)) as one:
        one.execute("INSERT INTO job (name) VALUES ('b')")  # the next range has two keys
        one.commit()
        one.execute("BEGIN")
        taken = (one.execute("INSERT INTO job (name) VALUES ('c')").lastrowid or 0) + 1
        # Queued writes ignore the lock.
        write_by_queue(other, "INSERT INTO job VALUES (?, 'theirs', 0)", (taken,))
        write_by_queue(other, "INSERT INTO note VALUES (?)", (taken,))
        query(one, "SELECT * FROM job WHERE id = 1")
        with pytest.raises(SerializationError, match="INSERT INTO job"):  # noqa: PT012
            key = one.execute("INSERT INTO job (name) VALUES ('d')").lastrowid
            query(one, "SELECT * FROM note WHERE job = ?", key)
        one.rollback()


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_own_reservation_does_not_conflict_with_undone_insert(
    client: Connection, other: Connection, is_pipelined: bool
) -> None:
    with other.transaction():
        other.execute("INSERT INTO job (name) VALUES ('b')")
    client.execute("BEGIN")
    client.execute("SAVEPOINT s")
    if is_pipelined:
        with client.pipeline():
            client.execute("INSERT INTO job (name) VALUES ('c')")
        query(client, "SELECT id FROM job WHERE name = 'c'")
    else:
        client.execute("INSERT INTO job (name) SELECT 'c' WHERE 'c' NOT IN (SELECT name FROM job)")
    client.execute("ROLLBACK TO s")
    key = client.execute("INSERT INTO job (name) VALUES ('d')").lastrowid
    client.commit()
    assert query(other, "SELECT id FROM job WHERE name = 'd'") == [(key,)]
