"""Serializable transactions whose reads and fetches come from a replica."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._replica import optimistic_reads
from tests.support.clients import Connect, query
from tests.support.meter import count_requests
from tests.support.replica_sites import poll_next, without_polls

BY_KEY = "SELECT name FROM t WHERE id = ?"


@pytest.fixture
def replica_connection(site_autocommit: Connect, path: str) -> Connection:
    """A connection with autocommit off that reads from a replica with 20 rows."""
    connection = site_autocommit(replica=path, autocommit=False)
    connection.executemany("INSERT INTO t (id, name) VALUES (?, 'a')", [(i,) for i in range(20)])
    connection.executemany("INSERT INTO line VALUES (?, ?, 0)", [(i, i % 4) for i in range(20)])
    connection.commit()
    query(connection, BY_KEY, 1)
    connection.rollback()
    return connection


def test_reads_and_one_change_send_only_the_commit(replica_connection: Connection) -> None:
    sent = count_requests(replica_connection)
    for _ in range(3):
        names = [query(replica_connection, BY_KEY, i) for i in range(20)]
        replica_connection.execute("UPDATE t SET name = ? WHERE id = 7", (f"{names[7]}",))
        replica_connection.commit()
    assert without_polls(sent) == ["/db/execute"] * 3


def test_replica_reads_are_validated(
    replica_connection: Connection, site_autocommit: Connect
) -> None:
    other = site_autocommit()
    assert query(replica_connection, BY_KEY, 1) == [("a",)]
    other.execute("UPDATE t SET name = 'b' WHERE id = 1")
    replica_connection.execute("UPDATE t SET name = 'c' WHERE id = 2")
    with pytest.raises(SerializationError):
        replica_connection.commit()
    assert query(other, BY_KEY, 2) == [("a",)]


def test_rows_by_an_index_are_validated(
    replica_connection: Connection, site_autocommit: Connect
) -> None:
    other = site_autocommit()
    lines = "SELECT id, n FROM line WHERE t = ?"
    for change, is_conflict in [
        ("UPDATE line SET n = 1 WHERE id = 0", True),
        ("INSERT INTO line VALUES (100, 0, 0)", True),
        ("UPDATE line SET n = 1 WHERE id = 1", False),
        ("INSERT INTO line VALUES (101, 1, 0)", False),
    ]:
        query(replica_connection, lines, 0)
        other.execute(change)
        replica_connection.execute("UPDATE t SET name = 'c' WHERE id = 2")
        if is_conflict:
            with pytest.raises(SerializationError):
                replica_connection.commit()
        else:
            replica_connection.commit()


def test_joins_are_validated_by_their_rows(
    replica_connection: Connection, site_autocommit: Connect
) -> None:
    other, sent = site_autocommit(), count_requests(replica_connection)
    join = "SELECT t.name, line.id, line.n FROM t JOIN line ON line.t = t.id WHERE t.id = 0"
    query(replica_connection, join)
    other.execute("UPDATE line SET n = 1 WHERE id = 1")
    replica_connection.execute("INSERT INTO line VALUES (101, 1, 0)")
    transaction = replica_connection._session.transaction
    assert transaction is not None
    assert transaction.log.has_read_follower, sent.paths
    replica_connection.commit()
    assert transaction.conflicts == 0
    for change in ("UPDATE line SET n = 1 WHERE id = 4", "INSERT INTO line VALUES (100, 0, 0)"):
        query(replica_connection, join)
        other.execute(change)
        replica_connection.execute("UPDATE t SET name = 'c' WHERE id = 2")
        with pytest.raises(SerializationError):
            replica_connection.commit()
        replica_connection._session.retry_hints.has_conflicted = (
            False  # otherwise reads go to the leader
        )


def test_reads_after_a_write_send_nothing(replica_connection: Connection) -> None:
    replica_connection.execute("UPDATE t SET name = 'c' WHERE id = 2")
    sent = count_requests(replica_connection)
    assert query(replica_connection, BY_KEY, 1) == [("a",)]
    assert query(replica_connection, BY_KEY, 2) == [("c",)]
    assert sent.paths == []
    replica_connection.commit()


def test_read_committed_reads_from_leader(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path, autocommit=False, isolation_level="READ COMMITTED")
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    connection.commit()
    sent = count_requests(connection)
    assert query(connection, BY_KEY, 1) == [("a",)]
    assert sent.paths == ["/db/query"]


def test_reads_go_to_leader_after_conflict(
    replica_connection: Connection, site_autocommit: Connect
) -> None:
    query(replica_connection, BY_KEY, 1)
    site_autocommit().execute("UPDATE t SET name = 'b' WHERE id = 1")
    replica_connection.execute("UPDATE t SET name = 'c' WHERE id = 2")
    with pytest.raises(SerializationError):
        replica_connection.commit()
    sent = count_requests(replica_connection)
    assert query(replica_connection, BY_KEY, 1) == [("b",)]
    assert "/db/query" in sent.paths
    replica_connection.rollback()


def test_many_reads_and_writes_send_only_the_commit(replica_connection: Connection) -> None:
    sent = count_requests(replica_connection)
    for number in range(10):
        [(name,)] = query(replica_connection, BY_KEY, number)
        replica_connection.execute("UPDATE t SET name = ? WHERE id = ?", (name * 2, number))
        replica_connection.execute("INSERT INTO line VALUES (?, ?, 0)", (100 + number, number))
    assert query(replica_connection, "SELECT count(*) FROM t WHERE name = 'aa'") == [(10,)]
    replica_connection.commit()
    assert without_polls(sent) == ["/db/execute"]


@pytest.mark.parametrize("changed", [1, 3])
def test_reads_from_different_snapshots_are_validated(
    replica_connection: Connection, site_autocommit: Connect, changed: int
) -> None:
    other = site_autocommit()
    query(replica_connection, BY_KEY, 1)
    other.execute("UPDATE t SET name = 'b' WHERE id = ?", (changed,))
    poll_next(replica_connection)
    query(replica_connection, BY_KEY, 2)
    sent = count_requests(replica_connection)
    if changed == 1:
        with pytest.raises(SerializationError):
            replica_connection.commit()
    else:
        replica_connection.commit()
        assert sent.paths == []


@pytest.mark.parametrize("limit", ["_MAX_DEFERRED_READS", "_MAX_DEFERRED_BYTES"])
def test_pending_reads_are_bounded_and_still_validated(
    replica_connection: Connection,
    site_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    limit: str,
) -> None:
    monkeypatch.setattr(optimistic_reads, limit, 3)
    for number in range(10):
        query(replica_connection, BY_KEY, number)
    assert replica_connection._session.transaction is not None
    reads = replica_connection._session.transaction.log.replica_reads
    assert isinstance(reads, optimistic_reads.TransactionReads)
    assert len(reads.deferred) <= 3
    site_autocommit().execute("UPDATE t SET name = 'b' WHERE id = 1")
    replica_connection.execute("UPDATE line SET n = 1 WHERE id = 1")
    with pytest.raises(SerializationError):
        replica_connection.commit()
