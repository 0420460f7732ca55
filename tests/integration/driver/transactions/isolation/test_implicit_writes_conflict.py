"""Open transactions detect changes to tables that a write does not name."""

import io
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support.clients import as_process, query, write_by_queue
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.plain_http import execute_over_http
from tests.support.servers import RunningServer, empty_database, reset_server

io_mode = sync_only  # these tests do not depend on the I/O mode


@pytest.fixture(autouse=True)
def commits_rely_on_version_bumps(fake_clock: FakeClock) -> None:
    """Otherwise a slow transaction would recheck its reads at commit."""
    fake_clock.be_fast()


@pytest.mark.every_case
@pytest.mark.parametrize("autocommit", [True, False], ids=["autocommit", "commit"])
@pytest.mark.parametrize(
    ("action", "write"),
    [
        ("ON DELETE CASCADE", "DELETE FROM parent WHERE id = 1"),
        ("ON DELETE CASCADE", "REPLACE INTO parent VALUES (1)"),
        ("ON DELETE SET NULL", "DELETE FROM parent WHERE id = 1"),
        ("ON UPDATE CASCADE", "UPDATE parent SET id = 2 WHERE id = 1"),
    ],
    ids=["delete", "replace", "set null", "update"],
)
def test_foreign_key_action(fk_server: str, action: str, write: str, autocommit: bool) -> None:
    with (
        closing(pyrqlite.connect(fk_server)) as client,
        closing(pyrqlite.connect(fk_server, autocommit=autocommit, **as_process(1))) as other,
    ):
        client.executescript(f"""
            CREATE TABLE parent (id INTEGER PRIMARY KEY);
            CREATE TABLE child (id INTEGER PRIMARY KEY, parent_id REFERENCES parent {action});
            CREATE TABLE report (parent_id);
            INSERT INTO parent VALUES (1);
            INSERT INTO child VALUES (7, 1);
        """)
        [found] = query(client, "SELECT parent_id FROM child WHERE id = 7")
        client.execute("INSERT INTO report VALUES (?)", found)

        other.execute(write)
        other.commit()

        with pytest.raises(SerializationError):
            client.commit()
        assert query(other, "SELECT * FROM report") == []


def test_write_whose_tables_are_unknown(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is the case if only the server's SQLite can compile the write."""
    other.execute("INSERT INTO t VALUES (1, 10, '')")
    [(found,)] = query(client, "SELECT a FROM t WHERE id = 1")
    client.execute("UPDATE t SET a = ? WHERE id = 1", (found + 1,))

    with monkeypatch.context() as patch:
        patch.setattr("pyrqlite._plan.conflicts.read_write_sets.used_tables", lambda *_: None)
        other.execute("UPDATE t SET a = a - 3")

    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT a FROM t") == [(7,)]


def test_queued_write_with_stale_schema(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO t VALUES (1, 10, '')")
    query(other, "SELECT * FROM t")
    schema = client._session.database.schema_cache
    known = schema.schema, schema.time
    other.execute("CREATE TABLE another (a)")
    [(found,)] = query(client, "SELECT a FROM t")
    schema.put(*known)  # simulate a process with a stale schema cache
    write_by_queue(other, "UPDATE t SET a = a - 3")
    client.execute("UPDATE t SET a = ?", (found + 1,))
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT a FROM t") == [(7,)]


def test_first_write_to_a_database_is_queued(server: RunningServer, client: Connection) -> None:
    reset_server(server.url)
    execute_over_http(server.url, "CREATE TABLE made (a)")
    client._session.database.expire_schema()
    client.autocommit = True
    write_by_queue(client, "INSERT INTO made VALUES (1)")
    assert client.last_write() > 0


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_vacuum_renumbers_rowids(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO plain VALUES ('gone', 0), ('ann', 0), ('bob', 0)")
    other.execute("DELETE FROM plain WHERE x = 'gone'")
    [(rowid,)] = query(client, "SELECT rowid FROM plain WHERE x = 'ann'")
    client.execute("UPDATE plain SET y = 1 WHERE rowid = ?", (rowid,))
    other.execute("VACUUM")
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT * FROM plain") == [("ann", 0), ("bob", 0)]


def test_database_is_loaded_from_a_file(other: Connection) -> None:
    """The file has none of the driver's system tables."""
    token = other.last_write()
    other.admin.load(io.BytesIO(empty_database()))
    assert other.last_write() > token


def test_database_is_replaced_externally(
    server: RunningServer, client: Connection, other: Connection
) -> None:
    """The replacement discards all versions."""
    other.execute("INSERT INTO t VALUES (1, 10, '')")
    [(found,)] = query(client, "SELECT a FROM t")
    client.execute("UPDATE t SET a = ?", (found + 1,))
    reset_server(server.url)
    execute_over_http(server.url, "CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT)")
    execute_over_http(server.url, "INSERT INTO t VALUES (1, 7, '')")
    with pytest.raises(SerializationError):
        client.commit()
    assert query(other, "SELECT a FROM t") == [(7,)]
