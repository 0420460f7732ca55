"""With a replica, a transaction costs a poll and a commit, plus one request for each lock."""

from __future__ import annotations

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._replica import freshness
from tests.replica.sites import Site, without_polls
from tests.transactions.clients import counting, query

READ = "SELECT n FROM account WHERE id = 1"
ADD = "UPDATE account SET n = n + 1 WHERE id = ?"


@pytest.fixture
def local(site: Site) -> Connection:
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


def test_poll_and_commit_beside_another_client(local: Connection, site: Site) -> None:
    sent = counting(local)
    site.writer.execute(ADD, [1])
    assert query(local, READ) == [(1,)]
    site.writer.execute(ADD, [2])
    local.execute(ADD, [1])
    local.commit()
    assert sent.paths == ["/db/query", "/db/execute"]


@pytest.mark.parametrize("lock", ["BEGIN IMMEDIATE", f"{READ} FOR UPDATE"])
@pytest.mark.parametrize("max_age", [None, "1h"])
def test_lock_holder_reads_the_previous_holders_writes_locally(
    lock: str, max_age: str | None, local: Connection, site: Site
) -> None:
    query(local, "SELECT * FROM t")
    site.writer.execute(ADD, [1])
    sent = counting(local)
    local.execute(lock, freshness=max_age)
    assert local.execute(READ, freshness=max_age).fetchall() == [(1,)]
    local.execute(ADD, [1])
    local.commit()
    assert without_polls(sent) == ["/db/request", "/db/execute"]


def test_lock_needs_no_poll_if_nothing_has_changed(local: Connection) -> None:
    query(local, READ)
    sent = counting(local)
    local.execute("BEGIN IMMEDIATE")
    local.execute(ADD, [1])
    local.commit()
    assert sent.paths == ["/db/request", "/db/execute"]


def test_later_writes_on_this_machine_are_validated_without_a_poll(
    local: Connection, site: Site
) -> None:
    local.execute(ADD, [2])
    site.connect().execute(ADD, [1])
    sent = counting(local)
    assert query(local, READ) == [(0,)]
    assert sent.paths == []
    with pytest.raises(SerializationError):
        local.commit()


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
    sql: str, untracks: bool, local: Connection, site: Site
) -> None:
    query(local, READ)
    local.execute("UPDATE t SET n = 1 WHERE id = 1")
    if untracks:
        site.writer.admin.untrack("account")
    site.without_driver(sql)
    with pytest.raises(SerializationError):
        local.commit()


def test_reads_are_repeated_without_a_recent_poll(
    local: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    query(local, READ)
    local.execute(ADD, [1])
    monkeypatch.setattr(freshness, "CLOCK_SECONDS", 0)
    sent = counting(local)
    local.commit()
    assert sent.paths == ["/db/query", "/db/execute"]
