"""DDL that changes nothing costs one read, and real changes stay cheap."""

import re
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from pyrqlite import (
    Connection,
    DatabaseError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)
from pyrqlite._transport import sans_io
from tests.support.clients import Connect, as_process, query
from tests.support.meter import measure, record_requests
from tests.support.rqlited import wait_until

TABLE = "CREATE TABLE IF NOT EXISTS visit (id INTEGER PRIMARY KEY, page TEXT)"
INDEX = "CREATE INDEX IF NOT EXISTS by_page ON visit (page)"
SCHEMA = [
    TABLE,
    INDEX,
    "CREATE VIEW IF NOT EXISTS pages AS SELECT page FROM visit",
    "CREATE TRIGGER IF NOT EXISTS kept BEFORE DELETE ON visit BEGIN SELECT RAISE(IGNORE); END",
    "CREATE VIRTUAL TABLE IF NOT EXISTS words USING fts5 (line)",
    "DROP TABLE IF EXISTS obsolete",
    "CREATE TABLE IF NOT EXISTS main.visit (n)",
    "DROP INDEX IF EXISTS MAIN.obsolete",
]
INSERT = "INSERT INTO visit (page) VALUES ('/')"
METHODS = ("execute", "executescript")


@pytest.fixture
def other(url: str, connect_autocommit: Connect) -> Connection:
    connection = connect_autocommit(url, **as_process(1))
    connection.executescript(";".join(SCHEMA))
    connection.execute(INSERT)
    return connection


@pytest.fixture
def client(url: str, connect_autocommit: Connect, other: Connection) -> Connection:
    connection = connect_autocommit(url, level="none", lock_timeout=0)
    connection.execute(INSERT)
    return connection


def test_one_read_and_no_reload(client: Connection, other: Connection) -> None:
    calls = [partial(client.execute, sql) for sql in SCHEMA]
    calls.append(partial(client.executescript, ";".join(SCHEMA)))
    for call in calls:
        [request] = measure(call).requests
        assert "level=linearizable" in request.target

    for connection in (client, other):
        assert len(measure(partial(connection.execute, INSERT)).requests) == 1


def test_write_follows_a_read_that_timed_out(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(request: sans_io.Request) -> None:
        if b"EXPLAIN" in (request.body or b""):
            raise OperationalError("the request timed out")

    record_requests(monkeypatch, time_out)
    client.execute("CREATE TABLE IF NOT EXISTS tag (name)")
    assert query(other, "SELECT * FROM tag") == []


def test_opposite_change_by_another_client(client: Connection, other: Connection) -> None:
    for method in METHODS:
        other.execute("DROP TABLE visit")
        getattr(client, method)(TABLE)
        client.execute(INSERT)

        other.execute("CREATE TABLE obsolete (n)")
        getattr(client, method)("DROP TABLE IF EXISTS OBSOLETE")
        assert query(other, "SELECT * FROM sqlite_schema WHERE name = 'obsolete'") == []
        client.execute(INSERT)


def test_same_change_by_another_client(client: Connection, other: Connection) -> None:
    """A write that was planned with the old schema would be rejected, and then sent again."""
    index = "CREATE UNIQUE INDEX IF NOT EXISTS once ON visit (page, id)"
    other.execute(index)
    client.execute(index)

    assert measure(partial(client.execute, INSERT)).entries == 1


def test_first_key_of_a_table_that_another_client_has_recreated(
    client: Connection, other: Connection
) -> None:
    other.execute("DROP TABLE visit")
    other.execute(TABLE)

    with closing(sqlite3.connect(":memory:")) as oracle:
        for sql in (TABLE, "BEGIN", INSERT, "COMMIT"):
            client.execute(sql)
            oracle.execute(sql)

        keys = "SELECT id FROM visit"
        assert query(client, keys) == oracle.execute(keys).fetchall()


def test_invalid_statements_still_fail(client: Connection) -> None:
    invalid = [
        "CREATE INDEX IF NOT EXISTS by_page ON nowhere (page)",
        "CREATE INDEX IF NOT EXISTS by_page ON pages (page)",
        "CREATE TABLE IF NOT EXISTS by_page (n)",
        "CREATE TABLE IF NOT EXISTS visit (n) WITHOUT oid",
        "CREATE TRIGGER IF NOT EXISTS kept AFTER DELETE ON nowhere BEGIN SELECT 1; END",
        "DROP TABLE IF EXISTS pages",
        "DROP TABLE IF EXISTS sqlite_master",
    ]
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(";".join(SCHEMA))
        for sql in invalid:
            with pytest.raises(sqlite3.Error) as expected:
                oracle.execute(sql)
            for method in METHODS:
                with pytest.raises(DatabaseError, match=re.escape(str(expected.value))):
                    getattr(client, method)(sql)


def test_statement_that_has_become_invalid(client: Connection, other: Connection) -> None:
    client.execute(INDEX)
    other.execute("ALTER TABLE visit RENAME TO hit")
    with pytest.raises(DatabaseError, match="no such table"):
        client.execute(INDEX)


@pytest.mark.every_case
@pytest.mark.parametrize("follows_change", [False, True])
def test_only_valid_no_ops_pass_the_lock(
    client: Connection, other: Connection, follows_change: bool
) -> None:
    if follows_change:
        client.execute("CREATE TABLE IF NOT EXISTS tag (name)")
    other.execute("BEGIN IMMEDIATE")
    other.execute("CREATE TABLE pending (n)")

    for method in METHODS:
        getattr(client, method)(TABLE)
    with pytest.raises(DatabaseError, match="locked"):
        client.execute("CREATE TABLE IF NOT EXISTS pending (n)")
    with pytest.raises(DatabaseError):
        client.execute("CREATE INDEX IF NOT EXISTS by_page ON nowhere (page)")
    other.rollback()


def test_refusals_do_not_depend_on_the_effect(client: Connection) -> None:
    with pytest.raises(ProgrammingError, match="can be queued"):
        client.cursor(queue=True).execute(TABLE)

    client.execute("PRAGMA query_only = ON")
    for method in METHODS:
        with pytest.raises(DatabaseError, match="readonly"):
            getattr(client, method)(TABLE)


@pytest.mark.usefixtures("other")
def test_database_name_is_claimed_and_checked(url: str, connect_autocommit: Connect) -> None:
    shop = connect_autocommit(url, name="shop")
    shop.execute(TABLE)
    with pytest.raises(ProgrammingError, match="has the name 'shop'"):
        connect_autocommit(url, name="blog", **as_process(2)).executescript(TABLE)

    shop.execute(INSERT)
    assert measure(lambda: shop.execute(TABLE)).entries == 0


def test_replica_sees_the_same_change_by_another_program(
    url: str, connect_autocommit: Connect, other: Connection, tmp_path: Path
) -> None:
    client = connect_autocommit(url, replica=str(tmp_path / "copy.db"))
    read = partial(query, client, "SELECT * FROM pages")
    wait_until(lambda: not measure(read).requests, what="a read from the replica")

    headers = {"Content-Type": "application/json"}
    urlopen(Request(f"{url}/db/execute", b'["DROP VIEW pages"]', headers)).close()
    client.execute("DROP VIEW IF EXISTS pages")
    with pytest.raises(DatabaseError, match="no such table"):
        read()


def test_series_of_real_changes(client: Connection) -> None:
    def run(sql: str) -> int:
        cost = measure(lambda: [client.execute(sql.format(n, n + 1)) for n in range(18)])
        return len(cost.requests)

    client.execute("CREATE TABLE part18 (id INTEGER PRIMARY KEY)")
    assert run("CREATE TABLE IF NOT EXISTS part{} (id PRIMARY KEY, up REFERENCES part{})") <= 20
    assert run("DROP TABLE IF EXISTS part{}") <= 21
    assert query(client, "SELECT changes()") == [(1,)]


def test_series_ends_without_a_schema_load(client: Connection) -> None:
    ensure = "CREATE TABLE IF NOT EXISTS tag (name)"
    assert measure(lambda: [client.execute(ensure) for _ in range(15)]).entries <= 9


@pytest.mark.parametrize("shared_url", [True], indirect=True)
def test_new_child_between_drops_affects_the_counters(client: Connection) -> None:
    client.execute("DROP TABLE words")
    client.execute("CREATE TABLE click (visit REFERENCES visit)")
    client.execute("DROP TABLE visit")
    with suppress(NotSupportedError):
        assert query(client, "SELECT changes()") == [(2,)]


def test_transaction_causes_no_reload(client: Connection, other: Connection) -> None:
    client.autocommit = False
    for sql in SCHEMA:
        client.execute(sql)

    assert measure(client.commit).entries == 0
    assert not client.in_transaction
    assert len(measure(partial(other.execute, INSERT)).requests) == 1


def test_table_dropped_before_the_commit(client: Connection, other: Connection) -> None:
    client.autocommit = False
    client.execute(TABLE)
    other.execute("DROP TABLE visit")

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.every_case
@pytest.mark.parametrize("read", ["SELECT * FROM tag", "PRAGMA table_info(tag)"])
def test_commit_still_validates_reads(client: Connection, other: Connection, read: str) -> None:
    client.autocommit = False
    client.execute("CREATE TABLE IF NOT EXISTS tag (name)")
    query(client, read)
    other.executescript("CREATE TABLE tag (label); INSERT INTO tag VALUES ('new')")

    with pytest.raises(SerializationError):
        client.commit()


def test_migration_is_always_sent(client: Connection) -> None:
    client.execute("BEGIN")
    with client.migration():
        client.execute(TABLE)

    assert measure(client.commit).entries > 0


def test_commit_releases_locks(client: Connection, other: Connection) -> None:
    other.execute("BEGIN IMMEDIATE")
    other.execute(TABLE)
    other.commit()

    client.execute(INSERT)


def test_commit_after_query_only(client: Connection) -> None:
    client.autocommit = False
    client.execute("DROP VIEW IF EXISTS pages")
    client.execute("PRAGMA query_only = ON")
    client.commit()

    assert query(client, "SELECT * FROM sqlite_schema WHERE name = 'pages'") == []


@pytest.mark.usefixtures("other")
def test_short_process_stays_light(url: str) -> None:
    script = f"""
import sys, pyrqlite.events
sent = []
pyrqlite.events.listeners.append(lambda call: sent.extend(call.requests))
pyrqlite.connect({url!r}, autocommit=True).execute({TABLE!r})
assert 1 <= sum(request.target.startswith("/db/") for request in sent) <= 2
assert "apsw" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", script], check=True)
