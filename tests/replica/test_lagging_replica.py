"""Read routing, tested with a row that differs between the replica and the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from math import inf

import apsw
import pytest

from pyrqlite import Connection, OutcomeUnknownError, SerializationError
from pyrqlite._replica import freshness
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.replica.sites import Site, from_replica, poll_next
from tests.support.io_modes import sync_only
from tests.support.plain_http import send_once
from tests.transactions.clients import Connect, counting, query

io_mode = sync_only
AT_NODE = "SELECT sqlite_version()"
READ = "SELECT name FROM t WHERE id = 1"
WRITE = "UPDATE t SET name = 'new' WHERE id = 1"


@pytest.fixture
def copy(connect: Connect, path: str) -> Iterator[apsw.Connection]:
    """A direct SQLite connection to the replica, in which the row's name is changed to 'file'."""
    connection = connect(replica=path)
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'node')")
    from_replica(connection, READ)
    opened = apsw.Connection(path)
    opened.execute("UPDATE t SET name = 'file'")
    yield opened
    opened.close()


@pytest.fixture
def late(connect: Connect, copy: apsw.Connection, path: str) -> Connection:
    """A connection that reads from the modified replica."""
    connection = connect(replica=path)
    assert query(connection, READ) == [("file",)]
    return connection


@pytest.mark.parametrize("kind", ["plain", "queued", "script", "many", "commit", "other options"])
def test_own_writes(late: Connection, connect: Connect, kind: str) -> None:
    if kind == "script":
        late.executescript(WRITE)
    elif kind == "many":
        late.executemany(WRITE, [(), ()])
    elif kind == "commit":
        with late.transaction():
            late.execute(WRITE)
    elif kind == "other options":
        connect(replica=late.options.replica, connect_timeout=77).execute(WRITE)
    else:
        late.execute(WRITE, queue=kind == "queued", wait=kind == "queued")
    assert query(late, READ) == [("new",)]


def test_leader_clock_goes_backwards(late: Connection, site: Site) -> None:
    """The clock goes back when another client restores a backup."""
    send_once(site.url, "POST", "/db/load", b"UPDATE _pyrqlite_versions SET n = 1 WHERE name = '';")
    poll_next(late)
    assert query(late, READ) == [("node",)]
    late.execute(WRITE)
    assert from_replica(late, READ) == [("new",)]


def test_vacuum_invalidates_replica(late: Connection) -> None:
    late.execute("VACUUM")
    assert query(late, READ) == [("node",)]


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_own_write_is_visible_after_lost_response(
    late: Connection,
    connect: Connect,
    monkeypatch: pytest.MonkeyPatch,
    exactly_once: bool,
    is_interrupted: bool,
) -> None:
    writer = connect(replica=late.options.replica, exactly_once=exactly_once)
    sent, lost = counting(writer), list[Request]()

    def send(node: Node, request: Request) -> Response:
        response = sent.inner.send(node, request)
        if lost or b"'new'" not in (request.body or b""):
            return response
        lost.append(request)
        if is_interrupted:
            raise KeyboardInterrupt
        return response._replace(body=b"{")

    monkeypatch.setattr(sent, "send", send)
    with suppress(OutcomeUnknownError, KeyboardInterrupt):
        writer.execute(WRITE)
    assert lost
    assert query(late, READ) == [("new",)]


@pytest.mark.parametrize("cause", ["a response", "a second"])
def test_other_clients_writes_become_visible(
    late: Connection, connect: Connect, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    connect().execute(WRITE)
    assert query(late, READ) == [("file",)]
    if cause == "a response":
        late.execute(AT_NODE)
    else:
        monkeypatch.setattr(freshness, "monotonic", lambda: inf)
    assert query(late, READ) == [("new",)]


def test_at_least(late: Connection, connect: Connect) -> None:
    other = connect()
    other.execute(WRITE)
    assert late.execute(READ, at_least=other.last_write()).fetchall() == [("new",)]


@pytest.mark.parametrize("is_own", [True, False])
def test_clock_of_another_cluster_is_ignored(
    late: Connection, copy: apsw.Connection, is_own: bool
) -> None:
    copy.execute("UPDATE _pyrqlite_versions SET n = 1 << 60 WHERE name = '' OR NOT ?", (is_own,))
    late.execute(AT_NODE)
    assert (late._session.database.clock.latest == 1 << 60) is is_own


# Transactions. The replica has the node's clock but a different row, as after a write that bumps no version.


def test_the_leader_confirms_an_error_and_a_missing_row(
    late: Connection, copy: apsw.Connection
) -> None:
    copy.execute("UPDATE t SET id = 2")
    for write in ("INSERT INTO t (id) VALUES (2)", WRITE):
        late.execute("BEGIN")
        assert late.execute(write).rowcount == 1
        late.rollback()


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "SELECT id FROM t WHERE id = 1 FOR UPDATE"])
def test_leader_serves_reads_under_a_lock(late: Connection, begin: str) -> None:
    late.autocommit = False
    late.execute(begin)
    assert query(late, "UPDATE t SET size = 1 WHERE name = 'node' RETURNING id") == [(1,)]
    late.commit()


def test_advancing_replica_revalidates_without_versions(
    late: Connection, copy: apsw.Connection
) -> None:
    move = "DELETE FROM _pyrqlite_versions WHERE name NOT IN ('', 'database');"
    move += "UPDATE _pyrqlite_versions SET n = n + 1 WHERE name = ''"
    late.execute("BEGIN")
    assert query(late, READ) == [("file",)]
    late.execute("UPDATE t SET size = 1 WHERE id = 1")  # a write ends the snapshot
    sent = counting(late)
    copy.execute(f"INSERT INTO line VALUES (1, 1, 1); {move}")
    assert query(late, "SELECT n FROM line") == [(1,)]
    assert sent.paths == []
    copy.execute(f"UPDATE t SET name = 'other'; UPDATE line SET n = 2; {move}")
    with pytest.raises(SerializationError):
        query(late, "SELECT n FROM line")
    late.rollback()
