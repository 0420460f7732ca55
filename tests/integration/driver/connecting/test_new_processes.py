"""A new or quiet process pays only for what it uses, and not while others wait for its lock."""

import socket
import sqlite3 as standard
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, sqlite3
from pyrqlite._database.state import read_your_writes, schema_cache
from pyrqlite._transport.sans_io import Request
from pyrqlite.hooks import transaction_hooks
from tests.support.clients import Connect, as_process, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests
from tests.support.plain_http import post, send_once
from tests.support.servers import RunningServer

SCHEMA = [
    "CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price DECIMAL(5, 2), data)",
    "CREATE VIEW priced AS SELECT id, price FROM account",
    "INSERT INTO account VALUES (1, 'ada', 1.5, x'00ff'), (2, x'01', 9007199254740993, 9e999)",
]
READ = "SELECT name FROM account WHERE id = 1"
INSERT = "INSERT INTO account (name) VALUES (hex(?))"


@pytest.fixture
def connect(
    server: RunningServer, io_mode: IOMode, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Connect]:
    """Open connections of a process that has not seen the database before."""
    post(server.url, "/db/execute", SCHEMA)
    monkeypatch.setattr(read_your_writes, "_last_writes", read_your_writes.LastWrites())

    with ExitStack() as stack:

        def open_connection(url: str = server.url, **options: Any) -> Connection:
            connection = io_mode.connect(url, **{"autocommit": True, **options})
            return stack.enter_context(closing(connection))

        yield open_connection


def kinds(requests: list[Request]) -> list[str]:
    """Name the requests that load the schema, list the nodes, or take or release a lock."""
    names = []
    for request in requests:
        body = request.body or b""
        if request.path == "/nodes":
            names.append("nodes")
        elif b"pragma_table_xinfo" in body:
            names.append("schema")
        elif b"INTO _pyrqlite_tickets" in body:
            names.append("lock")
        elif b"DELETE FROM _pyrqlite_tickets" in body:
            names.append("release")
    return names


def test_schema_is_loaded_only_after_many_reads(connect: Connect, fake_clock: FakeClock) -> None:
    connection = connect(discovery=False)
    sent = count_requests(connection)

    for _ in ("a new process", "after a quiet minute"):
        sent.requests.clear()
        for _ in range(schema_cache._SPARE_READS):
            assert query(connection, READ) == [("ada",)]
        assert "schema" not in kinds(sent.requests)

        assert query(connection, READ) == [("ada",)]
        assert kinds(sent.requests) == ["schema"]
        fake_clock.advance(61)


def test_first_reads_equal_later_reads(connect: Connect) -> None:
    connection = connect()
    queries = [
        "SELECT ID, name, price, data FROM account",
        "SELECT rowid, data, price + 1 FROM account WHERE id = 2",
        "SELECT data FROM account WHERE id = 9",
        "SELECT price FROM priced",
        "SELECT a.id, b.data FROM account a LEFT JOIN account b ON b.id = a.id + 1",
    ]

    def results() -> list[str]:
        cursors = map(connection.execute, queries)
        return [repr((cursor.description, cursor.fetchall())) for cursor in cursors]

    first = results()
    assert connection._session.database.schema_cache.schema is None
    connection.execute(INSERT, [1])
    connection.execute("DELETE FROM account WHERE id > 2")
    assert results() == first


def test_first_read_after_a_pause_waits_for_a_restarted_leader(
    connect: Connect, monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock
) -> None:
    connection = connect(discovery=False)
    sent = count_requests(connection)
    query(connection, READ)

    monkeypatch.setattr(read_your_writes.OwnWrites, "follows_pause", lambda *_: True)
    monkeypatch.setattr(read_your_writes.OwnWrites, "trusted", lambda *_, **__: None)
    fake_clock.advance(61)
    query(connection, READ)

    assert [request.parameters["level"] for request in sent.requests] == ["linearizable"] * 2


@pytest.mark.parametrize("has_written", [False, True], ids=["new", "quiet"])
@pytest.mark.parametrize("autocommit", [False, True])
def test_restore_between_a_read_and_a_write(
    server: RunningServer,
    connect: Connect,
    fake_clock: FakeClock,
    has_written: bool,
    autocommit: bool,
) -> None:
    connection = connect()
    if has_written:
        connection.execute(INSERT, [1])
        fake_clock.advance(61)
    assert query(connection, READ) == [("ada",)]

    # Another program restores a backup, whose table has a higher key and a new default.
    with closing(standard.connect(":memory:")) as backup:
        backup.executescript("""
            CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT, day DEFAULT CURRENT_DATE);
            INSERT INTO account VALUES (1, 'bob', NULL), (7, 'cy', NULL);
        """)
        assert send_once(server.url, "POST", "/db/load", backup.serialize()).status == 200

    connection.autocommit = autocommit
    sent = count_requests(connection)
    key = connection.execute(INSERT, [2]).lastrowid
    connection.commit()

    # The driver has replaced the new default, so that all nodes store the same value.
    assert any(b"day" in (each.body or b"") for each in sent.requests if "execute" in each.path)
    rows = query(connection, "SELECT id, name FROM account ORDER BY id")
    assert rows == [(1, "bob"), (7, "cy"), (key, "32")]


@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_table_created_after_a_read_is_tracked(connect: Connect, method: str) -> None:
    connect(**as_process(1)).admin.track()

    connection = connect()
    query(connection, READ)
    getattr(connection, method)("CREATE TABLE visit (id INTEGER PRIMARY KEY)")

    triggers = "SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = 'visit'"
    assert query(connection, triggers)


def begin_immediate(connection: Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")


def like_atomic(connection: Connection) -> None:
    connection.execute("BEGIN")
    transaction_hooks.lock_database(connection)


def for_update(connection: Connection) -> None:
    connection.execute(f"{READ} FOR UPDATE")


def first_write(connection: Connection) -> None:
    connection.execute("UPDATE account SET price = 2")


@pytest.mark.parametrize("lock", [begin_immediate, like_atomic, for_update, first_write])
@pytest.mark.parametrize("pause", [57, 61], ids=["about to expire", "expired"])
def test_nothing_is_refreshed_under_the_lock(
    server: RunningServer,
    fake_clock: FakeClock,
    lock: Callable[[Connection], None],
    pause: int,
) -> None:
    post(server.url, "/db/execute", SCHEMA)
    with closing(sqlite3.connect(server.url, discovery=False)) as connection:
        for number in range(2):  # create the driver's tables
            connection.execute(INSERT, [number])
            connection.commit()
        sent = count_requests(connection)
        fake_clock.advance(pause)

        query(connection, READ)
        lock(connection)
        fake_clock.advance(4)
        connection.execute(INSERT, [3])
        connection.commit()

    names = kinds(sent.requests)
    assert "schema" in names
    assert names[names.index("lock") :] == ["lock", "release"]


def test_lock_request_with_a_deadline_does_not_wait_for_the_list_of_nodes(connect: Connect) -> None:
    connection = connect(deadline=30)
    sent = count_requests(connection)

    connection.execute("BEGIN IMMEDIATE")
    connection.rollback()

    assert "nodes" not in kinds(sent.requests)


def with_alias(url: str) -> str:
    """Return a URL that lists the server twice, so that a new process begins with a search."""
    return f"{url},localhost:{url.rpartition(':')[2]}"


@pytest.mark.parametrize(("seconds", "is_postponed"), [(2, True), (12, False)])
def test_node_refresh_waits_a_while_for_the_release(
    server: RunningServer, connect: Connect, fake_clock: FakeClock, seconds: int, is_postponed: bool
) -> None:
    connection = connect(with_alias(server.url))
    connection.execute("BEGIN IMMEDIATE")
    query(connection, READ)
    sent = count_requests(connection)

    fake_clock.advance(seconds)
    query(connection, READ)
    connection.rollback()
    query(connection, READ)

    expected = ["release", "nodes"] if is_postponed else ["nodes", "release"]
    assert kinds(sent.requests) == expected


def test_node_refresh_does_not_wait_if_a_failover_depends_on_it(
    connect: Connect, fake_clock: FakeClock
) -> None:
    connection = connect()
    connection.execute("BEGIN IMMEDIATE")
    query(connection, READ)
    sent = count_requests(connection)

    fake_clock.advance(2)
    query(connection, READ)
    connection.rollback()

    assert kinds(sent.requests) == ["nodes", "release"]


def test_each_host_name_is_asked_once(
    server: RunningServer, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, *more, **options: resolve("127.0.0.1", *more, **options)
    )
    port = server.url.rpartition(":")[2]
    connection = connect(f"http://host1:{port},host2:{port},host3:{port}")
    sent = count_requests(connection)

    query(connection, READ)

    assert len([request for request in sent.requests if request.path == "/status"]) <= 3
    assert not any(request.has_own_socket for request in sent.requests)


@pytest.mark.parametrize(
    ("options", "searches"),
    [({}, True), ({"level": "none"}, False), ({"deadline": 30}, False)],
    ids=["default", "level", "deadline"],
)
def test_default_connection_finds_the_leader_before_a_read_from_any_node(
    server: RunningServer, connect: Connect, options: dict[str, Any], searches: bool
) -> None:
    connection = connect(with_alias(server.url), **options)
    connection._session.cluster.names = None  # DNS checks also ask for the status
    sent = count_requests(connection)

    connection.execute("SELECT 1", level="none")

    assert (sent.requests[0].path == "/status") == searches


def test_first_delete_reaches_children_that_have_other_parents(fk_server: str) -> None:
    deferred = "DEFERRABLE INITIALLY DEFERRED"
    with closing(pyrqlite.connect(fk_server)) as connection:
        connection.executescript(f"""
            CREATE TABLE account (id INTEGER PRIMARY KEY);
            CREATE TABLE shop (id INTEGER PRIMARY KEY);
            CREATE TABLE topic (id INTEGER PRIMARY KEY);
            CREATE TABLE cart (
                shop REFERENCES shop {deferred},
                account REFERENCES account ON DELETE CASCADE {deferred}
            );
            CREATE TABLE note (
                account REFERENCES account {deferred}, topic REFERENCES topic {deferred}
            );
            INSERT INTO account VALUES (1), (2);
            INSERT INTO shop VALUES (1);
            INSERT INTO topic VALUES (1), (2);
            INSERT INTO cart VALUES (1, 1);
            INSERT INTO note VALUES (1, 1);
        """)

        connection.execute("DELETE FROM account WHERE id = 1")
        assert query(connection, "SELECT * FROM cart") == []
        with pytest.raises(pyrqlite.IntegrityError):
            connection.commit()
        connection.rollback()

        connection.execute("DELETE FROM account WHERE id = 1")
        connection.execute("UPDATE note SET account = 2, topic = 2")
        connection.commit()
        assert query(connection, "SELECT * FROM note") == [(2, 2)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("first", "is_imported"),
    [("", True), ("sys.modules['gevent'] = sys", False)],
    ids=["plain", "before gevent patches"],
)
def test_engine_imports_urllib3_before_a_fork(first: str, is_imported: bool) -> None:
    script = f"""
import sys, sqlalchemy, sqlalchemy_rqlite.sync
assert "urllib3" not in sys.modules  # the application may still import gevent
{first}
sqlalchemy.create_engine("sqlite+rqlite://localhost:4001")
print("urllib3" in sys.modules)
"""
    output = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert output.strip() == str(is_imported)


def test_expired_schema_notices_changes_of_equal_length(
    server: RunningServer, connect: Connect, fake_clock: FakeClock
) -> None:
    def restore(default: int) -> None:
        # Each backup has the same `schema_version`.
        with closing(standard.connect(":memory:")) as backup:
            backup.execute(f"CREATE TABLE item (id INTEGER PRIMARY KEY, n DEFAULT {default})")
            backup.execute("CREATE TABLE visit (n)")
            assert send_once(server.url, "POST", "/db/load", backup.serialize()).status == 200
        connect(**as_process(default)).execute("INSERT INTO visit VALUES (1)")

    def default_after_a_minute() -> Any:
        fake_clock.advance(61)
        [(default,)] = query(connection, "INSERT INTO item (id) VALUES (1) RETURNING n")
        connection.rollback()
        return default

    restore(1)
    connection = connect(autocommit=False)
    assert default_after_a_minute() == 1
    assert default_after_a_minute() == 1

    restore(2)
    assert default_after_a_minute() == 2

    post(server.url, "/db/execute", ["ALTER TABLE item DROP n", "ALTER TABLE item ADD n DEFAULT 3"])
    assert default_after_a_minute() == 3
