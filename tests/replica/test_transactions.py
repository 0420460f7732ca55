"""Serializable transactions whose reads and fetches come from a replica."""

from __future__ import annotations

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._replica import optimistic_reads
from tests.replica.sites import poll_next, without_polls
from tests.transactions.clients import Connect, counting, query

BY_KEY = "SELECT name FROM t WHERE id = ?"


@pytest.fixture
def local(connect: Connect, path: str) -> Connection:
    """A connection with autocommit off that reads from a replica with 20 rows."""
    connection = connect(replica=path, autocommit=False)
    connection.executemany("INSERT INTO t (id, name) VALUES (?, 'a')", [(i,) for i in range(20)])
    connection.executemany("INSERT INTO line VALUES (?, ?, 0)", [(i, i % 4) for i in range(20)])
    connection.commit()
    query(connection, BY_KEY, 1)
    connection.rollback()
    return connection


def test_reads_and_one_change_send_only_the_commit(local: Connection) -> None:
    sent = counting(local)
    for _ in range(3):
        names = [query(local, BY_KEY, i) for i in range(20)]
        local.execute("UPDATE t SET name = ? WHERE id = 7", (f"{names[7]}",))
        local.commit()
    assert without_polls(sent) == ["/db/execute"] * 3


def test_replica_reads_are_validated(local: Connection, connect: Connect) -> None:
    other = connect()
    assert query(local, BY_KEY, 1) == [("a",)]
    other.execute("UPDATE t SET name = 'b' WHERE id = 1")
    local.execute("UPDATE t SET name = 'c' WHERE id = 2")
    with pytest.raises(SerializationError):
        local.commit()
    assert query(other, BY_KEY, 2) == [("a",)]


def test_rows_by_an_index_are_validated(local: Connection, connect: Connect) -> None:
    other = connect()
    lines = "SELECT id, n FROM line WHERE t = ?"
    for change, is_conflict in [
        ("UPDATE line SET n = 1 WHERE id = 0", True),
        ("INSERT INTO line VALUES (100, 0, 0)", True),
        ("UPDATE line SET n = 1 WHERE id = 1", False),
        ("INSERT INTO line VALUES (101, 1, 0)", False),
    ]:
        query(local, lines, 0)
        other.execute(change)
        local.execute("UPDATE t SET name = 'c' WHERE id = 2")
        if is_conflict:
            with pytest.raises(SerializationError):
                local.commit()
        else:
            local.commit()


def test_joins_are_validated_by_their_rows(local: Connection, connect: Connect) -> None:
    other, sent = connect(), counting(local)
    join = "SELECT t.name, line.id, line.n FROM t JOIN line ON line.t = t.id WHERE t.id = 0"
    query(local, join)
    other.execute("UPDATE line SET n = 1 WHERE id = 1")
    local.execute("INSERT INTO line VALUES (101, 1, 0)")
    transaction = local._session.transaction
    assert transaction is not None
    assert transaction.log.has_read_follower, sent.paths
    local.commit()
    assert transaction.conflicts == 0
    for change in ("UPDATE line SET n = 1 WHERE id = 4", "INSERT INTO line VALUES (100, 0, 0)"):
        query(local, join)
        other.execute(change)
        local.execute("UPDATE t SET name = 'c' WHERE id = 2")
        with pytest.raises(SerializationError):
            local.commit()
        local._session.retry_hints.has_conflicted = False  # otherwise reads go to the leader


def test_reads_after_a_write_send_nothing(local: Connection) -> None:
    local.execute("UPDATE t SET name = 'c' WHERE id = 2")
    sent = counting(local)
    assert query(local, BY_KEY, 1) == [("a",)]
    assert query(local, BY_KEY, 2) == [("c",)]
    assert sent.paths == []
    local.commit()


def test_read_committed_reads_from_leader(connect: Connect, path: str) -> None:
    connection = connect(replica=path, autocommit=False, isolation_level="READ COMMITTED")
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    connection.commit()
    sent = counting(connection)
    assert query(connection, BY_KEY, 1) == [("a",)]
    assert sent.paths == ["/db/query"]


def test_reads_go_to_leader_after_conflict(local: Connection, connect: Connect) -> None:
    query(local, BY_KEY, 1)
    connect().execute("UPDATE t SET name = 'b' WHERE id = 1")
    local.execute("UPDATE t SET name = 'c' WHERE id = 2")
    with pytest.raises(SerializationError):
        local.commit()
    sent = counting(local)
    assert query(local, BY_KEY, 1) == [("b",)]
    assert "/db/query" in sent.paths
    local.rollback()


def test_many_reads_and_writes_send_only_the_commit(local: Connection) -> None:
    sent = counting(local)
    for number in range(10):
        [(name,)] = query(local, BY_KEY, number)
        local.execute("UPDATE t SET name = ? WHERE id = ?", (name * 2, number))
        local.execute("INSERT INTO line VALUES (?, ?, 0)", (100 + number, number))
    assert query(local, "SELECT count(*) FROM t WHERE name = 'aa'") == [(10,)]
    local.commit()
    assert without_polls(sent) == ["/db/execute"]


@pytest.mark.parametrize("changed", [1, 3])
def test_reads_from_different_snapshots_are_validated(
    local: Connection, connect: Connect, changed: int
) -> None:
    other = connect()
    query(local, BY_KEY, 1)
    other.execute("UPDATE t SET name = 'b' WHERE id = ?", (changed,))
    poll_next(local)
    query(local, BY_KEY, 2)
    sent = counting(local)
    if changed == 1:
        with pytest.raises(SerializationError):
            local.commit()
    else:
        local.commit()
        assert sent.paths == []


@pytest.mark.parametrize("limit", ["_MAX_DEFERRED_READS", "_MAX_DEFERRED_BYTES"])
def test_pending_reads_are_bounded_and_still_validated(
    local: Connection, connect: Connect, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(optimistic_reads, limit, 3)
    for number in range(10):
        query(local, BY_KEY, number)
    assert local._session.transaction is not None
    reads = local._session.transaction.log.replica_reads
    assert isinstance(reads, optimistic_reads.TransactionReads)
    assert len(reads.deferred) <= 3
    connect().execute("UPDATE t SET name = 'b' WHERE id = 1")
    local.execute("UPDATE line SET n = 1 WHERE id = 1")
    with pytest.raises(SerializationError):
        local.commit()
