"""With a replica, a transaction costs a poll and a commit, plus one request for each lock."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._replica import freshness
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.replica_sites import Site, without_polls

READ = "SELECT n FROM account WHERE id = 1"
ADD = "UPDATE account SET n = n + 1 WHERE id = ?"


@pytest.fixture
def replica_connection(site: Site) -> Connection:
    """A connection with autocommit off, whose replica has three accounts."""
    site.writer.executescript("""
        CREATE TABLE account (id INTEGER PRIMARY KEY, email TEXT UNIQUE, n CHECK (n >= 0));
        INSERT INTO account VALUES (1, 'ann', 0), (2, 'bob', 0), (3, 'eve', 0);
    """)
    with site.writer.transaction():
        site.writer.lock("creates the lock table")
    site.warm()
    connection = site.connect(autocommit=False)
    for _ in range(2):
        connection.execute(ADD, [3])
        connection.commit()
    return connection


def test_poll_and_commit_beside_another_client(replica_connection: Connection, site: Site) -> None:
    sent = count_requests(replica_connection)
    site.writer.execute(ADD, [1])
    assert query(replica_connection, READ) == [(1,)]
    site.writer.execute(ADD, [2])
    replica_connection.execute(ADD, [1])
    replica_connection.commit()
    assert sent.paths == ["/db/query", "/db/execute"]


@pytest.mark.parametrize("lock", ["BEGIN IMMEDIATE", f"{READ} FOR UPDATE"])
@pytest.mark.parametrize("max_age", [None, "1h"])
def test_lock_holder_reads_the_previous_holders_writes_locally(
    lock: str, max_age: str | None, replica_connection: Connection, site: Site
) -> None:
    query(replica_connection, "SELECT * FROM t")
    site.writer.execute(ADD, [1])
    sent = count_requests(replica_connection)
    replica_connection.execute(lock, freshness=max_age)
    assert replica_connection.execute(READ, freshness=max_age).fetchall() == [(1,)]
    replica_connection.execute(ADD, [1])
    replica_connection.commit()
    assert without_polls(sent) == ["/db/request", "/db/execute"]


def test_lock_needs_no_poll_if_nothing_has_changed(replica_connection: Connection) -> None:
    query(replica_connection, READ)
    sent = count_requests(replica_connection)
    replica_connection.execute("BEGIN IMMEDIATE")
    replica_connection.execute(ADD, [1])
    replica_connection.commit()
    assert sent.paths == ["/db/request", "/db/execute"]


def test_later_writes_on_this_machine_are_validated_without_a_poll(
    replica_connection: Connection, site: Site
) -> None:
    replica_connection.execute(ADD, [2])
    site.connect().execute(ADD, [1])
    sent = count_requests(replica_connection)
    assert query(replica_connection, READ) == [(0,)]
    assert sent.paths == []
    with pytest.raises(SerializationError):
        replica_connection.commit()


@pytest.mark.parametrize("untracks", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE account SET n = 5",
        "REPLACE INTO account VALUES (9, 'ann', 0)",
        "DELETE FROM account",
    ],
)
def test_write_without_the_driver_conflicts(
    sql: str, untracks: bool, replica_connection: Connection, site: Site
) -> None:
    query(replica_connection, READ)
    replica_connection.execute("UPDATE t SET n = 1 WHERE id = 1")
    if untracks:
        site.writer.admin.untrack("account")
    site.without_driver(sql)
    with pytest.raises(SerializationError):
        replica_connection.commit()


def test_reads_are_repeated_without_a_recent_poll(
    replica_connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    query(replica_connection, READ)
    replica_connection.execute(ADD, [1])
    monkeypatch.setattr(freshness, "CLOCK_SECONDS", 0)
    sent = count_requests(replica_connection)
    replica_connection.commit()
    assert sent.paths == ["/db/query", "/db/execute"]
