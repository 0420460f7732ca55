"""Table tracking detects writes by other drivers, which send no version bumps."""

import json
from collections.abc import Callable, Iterator

import pytest

from pyrqlite import Connection, SerializationError
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

io_mode = sync_only  # these tests do not depend on the I/O mode


Execute = Callable[[str], None]


@pytest.fixture
def outsider(server: RunningServer) -> Iterator[Execute]:
    """Return a function that writes over plain HTTP, bypassing the driver."""
    with PlainClient(server.url) as client:

        def execute(sql: str) -> None:
            response = client.send("POST", "/db/execute", json.dumps([sql]).encode())
            assert "error" not in response.text

        yield execute


@pytest.mark.parametrize(
    ("read", "change"),
    [
        ("SELECT a FROM t WHERE id = 1", "UPDATE t SET a = a + 1 WHERE id = 1"),
        ("SELECT a FROM t WHERE id = 2", "INSERT INTO t VALUES (2, 2, 'y')"),
        ("SELECT count(*) FROM t", "DELETE FROM t"),
    ],
)
def test_external_write_to_tracked_table_conflicts(
    read: str, change: str, client: Connection, other: Connection, outsider: Execute
) -> None:
    other.execute("INSERT INTO t VALUES (1, 1, 'x')")
    other.admin.track("t")
    query(client, read)
    client.execute("INSERT INTO plain VALUES (1, 1)")
    outsider(change)
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()
    query(client, read)
    client.execute("INSERT INTO plain VALUES (1, 1)")
    client.commit()
    assert query(other, "SELECT * FROM plain") == [(1, 1)]


def test_driver_writes_are_not_treated_as_external(client: Connection, other: Connection) -> None:
    other.executemany("INSERT INTO t VALUES (?, 1, 'x')", [(1,), (2,)])
    other.admin.track("t")
    query(client, "SELECT a FROM t WHERE id = 1")
    client.execute("INSERT INTO plain VALUES (1, 1)")
    seen = "SELECT name FROM _pyrqlite_versions WHERE n = (SELECT n FROM _pyrqlite_versions WHERE name = '')"
    other.execute("UPDATE t SET a = 2 WHERE id = 2")
    assert sorted(query(other, seen)) == [("",), ("t*",), ("t:2",)]
    client.commit()


@nodes_only  # a replica tracks all tables
def test_track_is_idempotent_and_untrack_drops_triggers(other: Connection) -> None:
    other.admin.track("t")
    triggers = query(other, "SELECT name FROM sqlite_schema WHERE type = 'trigger'")
    other.admin.track("t")
    assert query(other, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == triggers != []
    other.admin.untrack("t")
    assert query(other, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == []


def test_long_transaction_detects_untracked_write(
    client: Connection, other: Connection, outsider: Execute, fake_clock: FakeClock
) -> None:
    """Without triggers, a change is detected only if it is more than a few milliseconds old."""
    fake_clock.be_slow()
    other.execute("INSERT INTO t VALUES (1, 1, 'x')")
    query(client, "SELECT a FROM t WHERE id = 1")
    client.execute("INSERT INTO plain VALUES (1, 1)")
    outsider("UPDATE t SET a = a + 1")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("way", ["statements", "script", "transaction", "outsider"])
@pytest.mark.parametrize(
    ("migration", "table"),
    [
        ("ALTER TABLE t RENAME TO new", "new"),
        ("CREATE TABLE new (a); DROP TABLE t; ALTER TABLE new RENAME TO t", "t"),
        ("ALTER TABLE t RENAME TO old; CREATE TABLE t (a); DROP TABLE old", "t"),
    ],
)
@nodes_only  # a replica tracks all tables
def test_tracking_outlasts_a_migration(
    way: str, migration: str, table: str, client: Connection, other: Connection, outsider: Execute
) -> None:
    other.admin.track("t")
    if way == "script":
        other.executescript(migration)
    elif way == "outsider":
        outsider(migration)
        other.execute(f"DELETE FROM {table}")
    else:
        for statement in migration.split(";"):
            (client if way == "transaction" else other).execute(statement)
        client.commit()
    outsider(f"UPDATE _pyrqlite_versions SET n = 0 WHERE name = '{table}*'")
    outsider(f"INSERT INTO {table} (a) VALUES (1)")
    assert query(other, f"SELECT n > 0 FROM _pyrqlite_versions WHERE name = '{table}*'") == [(1,)]
    other.admin.untrack(table)
    other.execute(f"DELETE FROM {table}")
    assert query(other, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == []


@pytest.mark.every_case
@pytest.mark.parametrize("way", ["script", "transaction"])
@nodes_only  # a replica tracks all tables
def test_tracking_follows_the_renames_of_a_rebuilt_table(
    way: str, client: Connection, other: Connection
) -> None:
    migration = """
        CREATE TABLE copy (a); DROP TABLE t; ALTER TABLE copy RENAME TO t;
        ALTER TABLE T RENAME TO second; ALTER TABLE second RENAME TO "it's";
        ALTER TABLE plain RENAME TO still_plain; ALTER TABLE dropped RENAME TO untracked;
        ALTER TABLE extra RENAME TO unwanted
    """
    other.executescript(
        "CREATE TABLE dropped (a); CREATE TABLE extra (a); CREATE TABLE unwanted (a)"
    )
    for table in "t", "dropped", "extra":
        other.admin.track(table)
    other.admin.untrack("dropped")
    other.admin.untrack("unwanted")
    other.execute("DROP TABLE unwanted")

    if way == "script":
        other.executescript(migration)
    else:
        for statement in migration.split(";"):
            client.execute(statement)
        client.commit()

    with_triggers = "SELECT DISTINCT tbl_name FROM sqlite_schema WHERE type = 'trigger' ORDER BY 1"
    assert query(other, with_triggers) == [("_pyrqlite_changes",), ("it's",)]


@pytest.mark.usefixtures("fake_clock")  # the commit does not recheck its reads
def test_the_triggers_of_an_older_driver_are_replaced(
    client: Connection, other: Connection, outsider: Execute
) -> None:
    other.execute("INSERT INTO t VALUES (1, 1, 'x')")
    outsider("CREATE TRIGGER _pyrqlite_delete_t AFTER DELETE ON t BEGIN SELECT 1; END")
    other.admin.track("t")
    assert client.execute("UPDATE t SET a = a + 1 WHERE id = 1").rowcount == 1
    outsider("DELETE FROM t")
    with pytest.raises(SerializationError):
        client.commit()


def test_a_search_index_follows_its_tracked_table(
    client: Connection, other: Connection, outsider: Execute
) -> None:
    """A virtual table cannot have triggers, so it cannot be tracked directly."""
    other.executescript("""
        CREATE VIRTUAL TABLE search USING fts5(b);
        CREATE TRIGGER indexed AFTER INSERT ON t BEGIN INSERT INTO search VALUES (new.b); END;
    """)
    other.admin.track("t")
    client.execute("BEGIN")
    assert query(client, "SELECT count(*) FROM search('word')") == [(0,)]
    outsider("INSERT INTO t VALUES (1, 1, 'word')")
    with pytest.raises(SerializationError):
        query(client, "SELECT count(*) FROM t")
