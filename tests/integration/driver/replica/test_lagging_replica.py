"""Read routing, tested with a row that differs between the replica and the cluster."""

from collections.abc import Iterator
from contextlib import suppress
from math import inf

import apsw
import pytest

from pyrqlite import Connection, OutcomeUnknownError, SerializationError
from pyrqlite._replica import freshness
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.replica_sites import Site, from_replica, poll_next

io_mode = sync_only
AT_NODE = "SELECT sqlite_version()"
READ = "SELECT name FROM t WHERE id = 1"
WRITE = "UPDATE t SET name = 'new' WHERE id = 1"


@pytest.fixture
def copy(site_autocommit: Connect, path: str) -> Iterator[apsw.Connection]:
    """A direct SQLite connection to the replica, in which the row's name is changed to 'file'."""
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'node')")
    from_replica(connection, READ)
    opened = apsw.Connection(path)
    opened.execute("UPDATE t SET name = 'file'")
    yield opened
    opened.close()


@pytest.fixture
def lagging_connection(site_autocommit: Connect, copy: apsw.Connection, path: str) -> Connection:
    """A connection that reads from the modified replica."""
    connection = site_autocommit(replica=path)
    assert query(connection, READ) == [("file",)]
    return connection


@pytest.mark.parametrize("kind", ["plain", "queued", "script", "many", "commit", "other options"])
def test_own_writes(lagging_connection: Connection, site_autocommit: Connect, kind: str) -> None:
    if kind == "script":
        lagging_connection.executescript(WRITE)
    elif kind == "many":
        lagging_connection.executemany(WRITE, [(), ()])
    elif kind == "commit":
        with lagging_connection.transaction():
            lagging_connection.execute(WRITE)
    elif kind == "other options":
        site_autocommit(replica=lagging_connection.options.replica, connect_timeout=77).execute(
            WRITE
        )
    else:
        lagging_connection.execute(WRITE, queue=kind == "queued", wait=kind == "queued")
    assert query(lagging_connection, READ) == [("new",)]


def test_leader_clock_goes_backwards(lagging_connection: Connection, site: Site) -> None:
    """The clock goes back when another client restores a backup."""
    send_once(site.url, "POST", "/db/load", b"UPDATE _pyrqlite_versions SET n = 1 WHERE name = '';")
    poll_next(lagging_connection)
    assert query(lagging_connection, READ) == [("node",)]
    lagging_connection.execute(WRITE)
    assert from_replica(lagging_connection, READ) == [("new",)]


def test_vacuum_invalidates_replica(lagging_connection: Connection) -> None:
    lagging_connection.execute("VACUUM")
    assert query(lagging_connection, READ) == [("node",)]


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_own_write_is_visible_after_lost_response(
    lagging_connection: Connection,
    site_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    exactly_once: bool,
    is_interrupted: bool,
) -> None:
    writer = site_autocommit(replica=lagging_connection.options.replica, exactly_once=exactly_once)
    sent, lost = count_requests(writer), list[Request]()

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
    assert query(lagging_connection, READ) == [("new",)]


@pytest.mark.parametrize("cause", ["a response", "a second"])
def test_other_clients_writes_become_visible(
    lagging_connection: Connection,
    site_autocommit: Connect,
    monkeypatch: pytest.MonkeyPatch,
    cause: str,
) -> None:
    site_autocommit().execute(WRITE)
    assert query(lagging_connection, READ) == [("file",)]
    if cause == "a response":
        lagging_connection.execute(AT_NODE)
    else:
        monkeypatch.setattr(freshness, "monotonic", lambda: inf)
    assert query(lagging_connection, READ) == [("new",)]


def test_at_least(lagging_connection: Connection, site_autocommit: Connect) -> None:
    other = site_autocommit()
    other.execute(WRITE)
    assert lagging_connection.execute(READ, at_least=other.last_write()).fetchall() == [("new",)]


@pytest.mark.parametrize("is_own", [True, False])
def test_clock_of_another_cluster_is_ignored(
    lagging_connection: Connection, copy: apsw.Connection, is_own: bool
) -> None:
    copy.execute("UPDATE _pyrqlite_versions SET n = 1 << 60 WHERE name = '' OR NOT ?", (is_own,))
    lagging_connection.execute(AT_NODE)
    assert (lagging_connection._session.database.clock.latest == 1 << 60) is is_own


# Transactions. The replica has the node's clock but a different row, as after a write that bumps no version.


def test_the_leader_confirms_an_error_and_a_missing_row(
    lagging_connection: Connection, copy: apsw.Connection
) -> None:
    copy.execute("UPDATE t SET id = 2")
    for write in ("INSERT INTO t (id) VALUES (2)", WRITE):
        lagging_connection.execute("BEGIN")
        assert lagging_connection.execute(write).rowcount == 1
        lagging_connection.rollback()


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "SELECT id FROM t WHERE id = 1 FOR UPDATE"])
def test_leader_serves_reads_under_a_lock(lagging_connection: Connection, begin: str) -> None:
    lagging_connection.autocommit = False
    lagging_connection.execute(begin)
    assert query(lagging_connection, "UPDATE t SET size = 1 WHERE name = 'node' RETURNING id") == [
        (1,)
    ]
    lagging_connection.commit()


def test_advancing_replica_revalidates_without_versions(
    lagging_connection: Connection, copy: apsw.Connection
) -> None:
    move = "DELETE FROM _pyrqlite_versions WHERE name NOT IN ('', 'database');"
    move += "UPDATE _pyrqlite_versions SET n = n + 1 WHERE name = ''"
    lagging_connection.execute("BEGIN")
    assert query(lagging_connection, READ) == [("file",)]
    lagging_connection.execute("UPDATE t SET size = 1 WHERE id = 1")  # a write ends the snapshot
    sent = count_requests(lagging_connection)
    copy.execute(f"INSERT INTO line VALUES (1, 1, 1); {move}")
    assert query(lagging_connection, "SELECT n FROM line") == [(1,)]
    assert sent.paths == []
    copy.execute(f"UPDATE t SET name = 'other'; UPDATE line SET n = 2; {move}")
    with pytest.raises(SerializationError):
        query(lagging_connection, "SELECT n FROM line")
    lagging_connection.rollback()
