"""Concurrent increments of a row do not conflict, but deleting the row is detected."""

from contextlib import ExitStack, closing

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, SerializationError
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import asyncio_is_slow
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory, reset_server

pytestmark = pytest.mark.main

io_mode = asyncio_is_slow

CLIENTS = 8
TABLE = "CREATE TABLE c (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INT CHECK (n >= 0));"
PAIR = "CREATE TABLE c (id INT, name TEXT, n INT, PRIMARY KEY (id, name))"
ROW = "INSERT INTO c VALUES (1, 'a', 0)"
BY_ID = "UPDATE c SET n = n + 1 WHERE id = 1"
BY_NAME = "UPDATE c SET n = n + 1 WHERE name = 'a'"
UPSERT = "INSERT INTO c VALUES (1, 'a', 1) ON CONFLICT DO UPDATE SET n = n + excluded.n"
COUNTERS = {
    "rowid": (TABLE, BY_ID),
    "unique column": (TABLE, BY_NAME),
    "no primary key": ("CREATE TABLE c (id, name TEXT UNIQUE, n)", BY_NAME),
    "UUID": ("CREATE TABLE c (id, name UUID PRIMARY KEY, n)", BY_NAME),
    "composite key": (PAIR, f"{BY_ID} AND name = 'a'"),
    "index": (f"{TABLE} CREATE INDEX i ON c (n)", BY_ID),
    "foreign keys": (
        """CREATE TABLE p (name TEXT PRIMARY KEY); INSERT INTO p VALUES ('a');
        CREATE TABLE c (id INTEGER PRIMARY KEY, name TEXT REFERENCES p, n INT);
        CREATE TABLE child (c INT REFERENCES c ON UPDATE CASCADE)""",
        BY_ID,
    ),
    "audit": (
        f"""{TABLE} CREATE TABLE log (id INTEGER PRIMARY KEY, n INT);
        CREATE TRIGGER audit AFTER UPDATE ON c BEGIN INSERT INTO log (n) VALUES (new.n); END""",
        BY_ID,
    ),
    "search": (
        f"""{TABLE} CREATE VIRTUAL TABLE f USING fts5 (name, content=c, content_rowid=id);
        INSERT INTO f (rowid, name) VALUES (1, 'a');
        CREATE TRIGGER search AFTER UPDATE ON c BEGIN
            INSERT INTO f (f, rowid, name) VALUES ('delete', old.id, old.name);
            INSERT INTO f (rowid, name) VALUES (new.id, new.name);
        END""",
        BY_ID,
    ),
    "upsert": (TABLE, UPSERT),
    "upsert by a composite key": (PAIR, UPSERT),
    "upsert without rowid": (f"{PAIR} WITHOUT ROWID", UPSERT),
    "upsert with an automatic key": (
        TABLE,
        "INSERT INTO c (name, n) VALUES ('a', 1) ON CONFLICT (name) DO UPDATE SET n = n + 1",
    ),
}


@pytest.mark.parametrize("foreign_keys", [False, True])
@pytest.mark.usefixtures("fake_clock")  # rechecking the reads would avoid the conflicts
def test_each_takes_one_raft_entry(cluster_factory: ClusterFactory, foreign_keys: bool) -> None:
    cluster = cluster_factory(3, NodeOptions(foreign_keys=foreign_keys))
    entries = {}
    for name, (schema, increment) in COUNTERS.items():
        leader = cluster.leader()  # on a busy machine, leadership changes and a follower's log lags
        reset_server(leader.url)
        with ExitStack() as stack:
            setup, *clients = (
                stack.enter_context(closing(pyrqlite.connect(leader.url, autocommit=not number)))
                for number in range(CLIENTS + 1)
            )
            setup.executescript(f"{schema}; {ROW}")
            for _ in range(2):  # the first round may create the system tables
                before = leader.status("store.raft.last_log_index")
                for client in clients * 2:
                    assert client.execute(increment).rowcount == 1
                for client in clients:
                    client.commit()
                entries[name] = leader.status("store.raft.last_log_index") - before
            assert query(setup, "SELECT n FROM c") == [(4 * CLIENTS,)]
    assert entries.pop("upsert with an automatic key") <= CLIENTS + 5  # it also reserves keys
    assert entries == dict.fromkeys(entries, CLIENTS)


@pytest.fixture
def counter(other: Connection, fake_clock: FakeClock) -> None:
    """The table with one row. Commits rely on versions alone."""
    other.executescript(f"{TABLE} {ROW}")


@pytest.mark.usefixtures("counter")
@pytest.mark.parametrize(
    ("own", "theirs"),
    [
        ([BY_ID], "DELETE FROM c WHERE id = 1"),
        ([BY_ID], "DELETE FROM c WHERE n = 0"),
        ([BY_ID], "UPDATE c SET rowid = 2"),
        ([BY_ID], "REPLACE INTO c VALUES (2, 'a', 0)"),
        ([BY_NAME], "DELETE FROM c WHERE id = 1"),
        ([BY_NAME], "UPDATE c SET name = 'b' WHERE id = 1"),
        (["CREATE UNIQUE INDEX i ON c (n)", "UPDATE c SET name = 'b' WHERE n = 0"], BY_ID),
        ([UPSERT], "DELETE FROM c WHERE id = 1"),
        ([BY_ID, "SELECT n FROM c WHERE id = 1"], BY_NAME),
        (["UPDATE c SET id = n WHERE id = 1", "UPDATE c SET n = 9 WHERE id = 0"], BY_ID),
        (["REPLACE INTO c VALUES (2, 'b', 0)", BY_ID], "UPDATE c SET name = 'b' WHERE id = 1"),
    ],
)
def test_a_result_that_has_changed_is_a_conflict(
    client: Connection, other: Connection, own: list[str], theirs: str
) -> None:
    for sql in own:
        client.execute(sql)
    other.execute(theirs)
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("counter")
def test_a_trigger_may_delete_the_row_first(client: Connection, other: Connection) -> None:
    other.execute(
        "CREATE TRIGGER used BEFORE UPDATE OF n ON c WHEN old.name = 'b' BEGIN DELETE FROM c WHERE id = old.id; END"
    )
    assert client.execute(BY_ID).rowcount == 1
    other.execute("UPDATE c SET name = 'b' WHERE id = 1")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("counter")
def test_the_last_item_is_sold_once(client: Connection, other: Connection) -> None:
    sell = "UPDATE c SET n = n - 1 WHERE id = 1"
    other.execute(BY_ID)
    client.execute(sell)
    other.execute(sell)
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()
    with pytest.raises(IntegrityError):
        client.execute(sell)


@pytest.mark.usefixtures("counter")
@pytest.mark.parametrize("script", ["DELETE FROM c; DELETE FROM t", f"DROP TABLE c; {TABLE}"])
def test_a_script_may_remove_the_row(client: Connection, other: Connection, script: str) -> None:
    assert client.execute(BY_ID).rowcount == 1
    other.executescript(script)
    with pytest.raises(SerializationError):
        client.commit()
