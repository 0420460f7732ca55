"""Transactional DDL, triggers and concurrent schema changes."""

import sqlite3
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Any

import pytest

from pyrqlite import Connection, NotSupportedError, ProgrammingError, SerializationError
from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.delivery.table_creation import create_write_tables
from pyrqlite._database.system_tables.version_table import TIME
from pyrqlite.events import Call
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer, reset_server

io_mode = sync_only  # these tests do not depend on the I/O mode


def test_later_write_finds_a_table_that_another_program_has_just_created(client, server):
    client.execute("INSERT INTO plain VALUES (1, 1)")
    post(server.url, "/db/execute", ["CREATE TABLE made (id INTEGER PRIMARY KEY, a)"])

    assert query(client, "INSERT INTO made (a) VALUES (7) RETURNING *") == [(1, 7)]
    client.commit()
    assert query(client, "SELECT * FROM made") == [(1, 7)]


def test_pragmas_see_recent_ddl(other: Connection) -> None:
    for number in range(3):
        other.execute(f"CREATE TABLE made{number} (a UNIQUE REFERENCES u(id))")
        for pragma in ("index_list", "foreign_key_list", "table_info"):
            assert len(query(other, f"PRAGMA {pragma}(made{number})")) == 1, pragma
        plan = query(other, f"EXPLAIN QUERY PLAN SELECT a FROM made{number} WHERE a = 1")
        assert f"sqlite_autoindex_made{number}_1" in str(plan)


@pytest.mark.parametrize("sql", ["PRAGMA user_version = 3", "REINDEX", "ANALYZE"])
def test_maintenance_after_ddl(other: Connection, sql: str) -> None:
    query(other, "SELECT * FROM plain")
    other.execute("CREATE TABLE made (a)")
    other.execute(sql)


def test_external_restore_without_system_tables(
    server: RunningServer, client: Connection, other: Connection
) -> None:
    """The restored database has none of the driver's system tables."""
    client.execute("INSERT INTO t(a) VALUES (1)")
    client.commit()
    query(other, "SELECT * FROM t")
    reset_server(server.url)
    other.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    client.execute("INSERT INTO t(a) VALUES (1)")
    client.commit()
    assert query(other, "SELECT * FROM t") == [(1, 1)]


def test_logical_time_does_not_restart_with_the_system_tables(
    server: RunningServer, other: Connection
) -> None:
    other.execute("INSERT INTO t(a) VALUES (1)")
    session = other._session
    latest = session.database.clock.latest
    reset_server(server.url)

    other._run(create_write_tables(session))
    [[time]] = other._run(send_query(session, [TIME])).results[0].values
    assert time > latest


def test_ddl_with_stale_schema_cache(
    server: RunningServer, client: Connection, other: Connection
) -> None:
    query(client, "SELECT * FROM t")
    client.rollback()
    schema = client._session.database.schema_cache
    known = schema.schema, schema.time
    other.execute("CREATE TABLE another (a)")
    query(other, "SELECT * FROM another")
    schema.put(*known)  # simulate a process with a stale schema cache
    client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY, b)")
    client.execute("INSERT INTO made(b) VALUES (1)")
    client.commit()


@pytest.mark.parametrize(
    "definition", ["a, b DEFAULT CURRENT_TIMESTAMP", "a DATE, b, c", "a UNIQUE, b"]
)
def test_write_to_table_recreated_by_another_process(
    client: Connection, other: Connection, definition: str
) -> None:
    other.execute("CREATE TABLE made (a, b)")
    client.execute("INSERT INTO made(a) VALUES (1)")
    client.commit()
    schema = client._session.database.schema_cache
    known = schema.schema, schema.time
    other.execute("DROP TABLE made")
    other.execute(f"CREATE TABLE made ({definition})")
    schema.put(*known)  # simulate a process with a stale schema cache
    returned = query(client, "INSERT INTO made(a) VALUES (2) RETURNING *")
    client.commit()
    assert query(other, "SELECT * FROM made") == returned
    assert query(other, "SELECT a FROM made") == [(2,)]


def test_lock_can_be_retaken_after_database_is_replaced(
    server: RunningServer, client: Connection
) -> None:
    client.lock("mine")
    reset_server(server.url)
    client.rollback()
    client.lock("mine")
    client.commit()


class TestOwnDDL:
    def test_invisible_to_others_until_commit(self, client: Connection, other: Connection) -> None:
        client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY, v TEXT NOT NULL DEFAULT 'd')")
        assert query(client, "INSERT INTO made DEFAULT VALUES RETURNING *") == [(1, "d")]
        assert query(client, "SELECT * FROM made") == [(1, "d")]
        with pytest.raises(ProgrammingError, match="no such table"):
            query(other, "SELECT * FROM made")
        client.commit()
        assert query(other, "SELECT * FROM made") == [(1, "d")]

    def test_rollback_undoes_ddl(self, client: Connection, other: Connection) -> None:
        client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY)")
        client.execute("DROP TABLE plain")
        client.rollback()
        for connection in (client, other):
            assert query(connection, "SELECT * FROM plain") == []
            with pytest.raises(ProgrammingError, match="no such table"):
                query(connection, "SELECT * FROM made")

    def test_rollback_to_savepoint(self, client: Connection, other: Connection) -> None:
        client.execute("CREATE TABLE made (a)")
        client.execute("SAVEPOINT s")
        client.execute("ALTER TABLE made ADD COLUMN b")
        client.execute("INSERT INTO made VALUES (1, 2)")
        assert query(client, "SELECT * FROM made") == [(1, 2)]
        client.execute("ROLLBACK TO s")
        client.execute("INSERT INTO made VALUES (1)")
        assert query(client, "SELECT * FROM made") == [(1,)]
        client.commit()
        assert query(other, "SELECT * FROM made") == [(1,)]

    def test_migrations_are_sent_once(self, client: Connection, other: Connection) -> None:
        query(other, "SELECT * FROM plain")
        recorder = count_requests(client)
        client.execute("CREATE TABLE migrations (version INTEGER NOT NULL)")
        assert client.execute("INSERT INTO migrations VALUES (0)").rowcount == 1
        recorder.requests.clear()  # the schema
        for number in range(10):
            client.execute(f"CREATE TABLE made{number} (id INTEGER PRIMARY KEY)")
            client.execute(f"ALTER TABLE made{number} ADD COLUMN a NOT NULL DEFAULT 1")
            assert (
                client.execute(f"INSERT INTO made{number}(a) VALUES (?)", (number,)).lastrowid == 1
            )
            assert client.execute("UPDATE migrations SET version = version + 1").rowcount == 1
        assert not recorder.requests
        client.commit()
        assert query(other, "SELECT version, a FROM migrations, made9") == [(10, 9)]

    @pytest.mark.usefixtures("fake_clock")
    def test_ddl_costs_a_request_only_when_read(self, client: Connection) -> None:
        query(client, "SELECT * FROM plain")
        recorder = count_requests(client)
        for number in range(5):
            client.execute(f"CREATE TABLE made{number} (id INTEGER PRIMARY KEY)")
            assert len(query(client, f"PRAGMA table_info(made{number})")) == 1
        assert len(recorder.requests) == 1 + 5  # the first loads the schema
        client.execute("CREATE TABLE copied AS SELECT * FROM made0")  # reads existing data
        client.execute("INSERT INTO made4 VALUES (7)")
        assert query(client, "SELECT * FROM made4") == [(7,)]
        client.commit()

    def test_commit_needs_no_revalidation(self, client: Connection, other: Connection) -> None:
        """Otherwise a migration could never finish while other clients write."""
        other.execute("INSERT INTO t(a) VALUES (1)")
        client.execute("ALTER TABLE t ADD COLUMN c DEFAULT 5")
        client.execute("CREATE INDEX i ON t(c)")
        other.execute("INSERT INTO t(a) VALUES (2)")
        transport = count_requests(client)
        client.commit()
        assert transport.paths == ["/db/execute"]
        assert query(other, "SELECT a, c FROM t") == [(1, 5), (2, 5)]

    def test_clock_check_refuses_writes(self, client: Connection) -> None:
        client.execute("CREATE TABLE clocked (a CHECK (a < CURRENT_DATE))")
        with pytest.raises(NotSupportedError, match="CHECK constraint on clocked"):
            client.execute("INSERT INTO clocked VALUES ('2000')")

    def test_visible_to_reflection(self, client: Connection, other: Connection) -> None:
        client.execute("CREATE TABLE made (id INTEGER PRIMARY KEY, u INTEGER REFERENCES u(id))")
        client.execute("CREATE UNIQUE INDEX made_u ON made(u)")
        client.execute("CREATE VIEW seen AS SELECT id FROM made")
        assert [row[1] for row in query(client, "PRAGMA table_info(made)")] == ["id", "u"]
        assert [row[1] for row in query(client, "PRAGMA main.index_list('made')")] == ["made_u"]
        assert [row[2] for row in query(client, "PRAGMA foreign_key_list(made)")] == ["u"]
        assert query(client, "PRAGMA index_xinfo(made_u)")[0][2] == "u"
        sql = "SELECT name FROM sqlite_master WHERE type IN ('table', 'view') ORDER BY name"
        names = [name for (name,) in query(client, sql)]
        assert {"made", "seen"} <= set(names)
        assert query(client, "SELECT name FROM pragma_table_xinfo('made')") == [("id",), ("u",)]
        assert "made" in str(query(client, "EXPLAIN QUERY PLAN SELECT * FROM made WHERE u = 1"))
        assert query(other, "PRAGMA table_info(made)") == []
        client.commit()
        assert len(query(other, "PRAGMA table_info(made)")) == 2

    def test_data_access_before_and_after_ddl(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO t VALUES (1, 10, 'x')")
        assert query(client, "SELECT * FROM t") == [(1, 10, "x")]
        client.execute("ALTER TABLE t ADD COLUMN c DEFAULT 7")
        assert query(client, "SELECT * FROM t") == [(1, 10, "x", 7)]
        assert client.execute("UPDATE t SET c = 8 WHERE id = 1").rowcount == 1
        assert client.executemany("INSERT INTO t VALUES (?, 1, 2, 3)", [(5,), (6,)]).rowcount == 2
        client.commit()
        assert query(other, "SELECT c FROM t WHERE id = 1") == [(8,)]

    def test_later_reads_are_validated(self, client: Connection, other: Connection) -> None:
        client.execute("CREATE INDEX t_a ON t(a)")
        assert query(client, "SELECT count(*) FROM t") == [(0,)]
        other.execute("INSERT INTO t(a) VALUES (1)")
        with pytest.raises(SerializationError):
            client.commit()
        assert "t_a" not in str(query(other, "PRAGMA index_list(t)"))


class TestConcurrentDDL:
    @pytest.mark.parametrize("sql", ["SELECT a FROM t", "SELECT * FROM t"])
    def test_new_column_of_a_table_that_was_read_is_a_conflict(
        self, client: Connection, other: Connection, sql: str
    ) -> None:
        other.execute("INSERT INTO t VALUES (1, 10, 'x')")
        query(client, sql)
        client.execute("INSERT INTO plain VALUES (1, 1)")
        other.execute("ALTER TABLE t ADD COLUMN c")
        with pytest.raises(SerializationError):
            client.commit()
        assert query(other, "SELECT * FROM plain") == []

    def test_new_column_in_unread_table_does_not_conflict(
        self, client: Connection, other: Connection
    ) -> None:
        query(client, "SELECT a FROM t")
        client.execute("INSERT INTO plain VALUES (1, 1)")
        other.execute("ALTER TABLE u ADD COLUMN c")
        client.commit()

    def test_new_column_while_the_transaction_runs(
        self, client: Connection, other: Connection
    ) -> None:
        other.execute("INSERT INTO t VALUES (1, 10, 'x')")
        assert query(client, "SELECT * FROM t") == [(1, 10, "x")]
        other.execute("ALTER TABLE t ADD COLUMN c")
        assert query(client, "SELECT * FROM t") == [(1, 10, "x", None)]
        client.execute("INSERT INTO plain VALUES (1, 1)")
        with pytest.raises(SerializationError):
            client.commit()

    def test_dropped_table_conflicts(self, client: Connection, other: Connection) -> None:
        client.execute("INSERT INTO plain VALUES (1, 1)")
        query(client, "SELECT count(*) FROM t")
        other.execute("DROP TABLE t")
        with pytest.raises(SerializationError):
            client.commit()
        client.rollback()
        client.execute("INSERT INTO plain VALUES (2, 2)")
        other.execute("DROP TABLE plain")
        with pytest.raises(SerializationError):
            query(client, "SELECT * FROM plain")
        client.rollback()

    def test_unrelated_ddl_does_not_conflict(self, client: Connection, other: Connection) -> None:
        query(client, "SELECT * FROM t")
        client.execute("INSERT INTO plain VALUES (1, 1)")
        other.execute("CREATE TABLE made (a)")
        other.execute("ALTER TABLE u ADD COLUMN z")
        client.commit()
        assert query(other, "SELECT * FROM plain") == [(1, 1)]


TRIGGER = "CREATE TRIGGER log_{event} AFTER {event} ON t BEGIN INSERT INTO plain VALUES ('{event}', {row}.id); END"


class TestTriggers:
    @pytest.fixture(autouse=True)
    def triggers(self, other: Connection) -> None:
        other.execute("INSERT INTO t VALUES (1, 10, 'x'), (2, 20, 'y')")
        for event, row in (("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old")):
            other.execute(TRIGGER.format(event=event, row=row))

    def test_trigger_effects_are_visible_in_transaction(
        self, client: Connection, other: Connection
    ) -> None:
        assert query(client, "INSERT INTO t(a) VALUES (30) RETURNING id, a") == [(3, 30)]
        assert query(client, "UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a") == [(11,)]
        assert query(client, "DELETE FROM t WHERE id = 2 RETURNING b") == [("y",)]
        events = [("INSERT", 3), ("UPDATE", 1), ("DELETE", 2)]
        assert query(client, "SELECT * FROM plain") == events
        assert client.execute("INSERT INTO t(a) VALUES (40)").lastrowid == 4
        assert client.execute("UPDATE t SET a = 0").rowcount == 3
        client.commit()
        assert query(other, "SELECT count(*) FROM plain") == [(7,)]

    @pytest.mark.parametrize(
        ("sql", "change"),
        [
            ("UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a", "UPDATE t SET a = 5"),
            ("DELETE FROM t WHERE id = 1 RETURNING a", "UPDATE t SET a = 5"),
        ],
    )
    def test_returning_is_validated(
        self, sql: str, change: str, client: Connection, other: Connection
    ) -> None:
        query(client, sql)
        other.execute(change)
        with pytest.raises(SerializationError):
            client.commit()

    def test_raise_rollback_applies_nothing(self, client: Connection, other: Connection) -> None:
        other.execute(
            "CREATE TRIGGER no BEFORE INSERT ON u BEGIN SELECT RAISE(ROLLBACK, 'not here'); END"
        )
        client.execute("INSERT INTO t(id) VALUES (50)")
        with pytest.raises(Exception, match="not here"):
            client.execute("INSERT INTO u(name) VALUES ('a')")
        assert query(other, "SELECT id FROM t WHERE id = 50") == []
        client.rollback()

    def test_trigger_that_ignores_rows(self, client: Connection, other: Connection) -> None:
        other.execute(
            "CREATE TRIGGER no BEFORE INSERT ON u WHEN new.n = 0 BEGIN SELECT RAISE(IGNORE); END"
        )
        rows = [("a", 0), ("b", 1), ("c", 0)]
        assert client.executemany("INSERT INTO u(name, n) VALUES (?, ?)", rows).rowcount == 1
        assert client.execute("INSERT INTO u(name, n) VALUES ('d', 0)").rowcount == 0
        client.commit()
        assert query(other, "SELECT name FROM u") == [("b",)]


def test_concurrently_created_trigger_conflicts(client: Connection, other: Connection) -> None:
    """The trigger would add writes that the transaction has not accounted for."""
    client.execute("INSERT INTO t(id) VALUES (2)")
    other.execute(
        "CREATE TRIGGER later AFTER INSERT ON t BEGIN INSERT INTO plain VALUES (1, 1); END"
    )
    with pytest.raises(SerializationError, match="schema"):
        client.commit()
    client.rollback()
    client.execute("INSERT INTO t(id) VALUES (2)")
    client.commit()
    assert query(other, "SELECT * FROM plain") == [(1, 1)]


def test_column_names_follow_own_ddl(client: Connection) -> None:
    def names_after_a_write() -> tuple[str, ...]:
        client.execute("REPLACE INTO t (id, a) VALUES (1, 1)")
        return client.execute("SELECT * FROM t WHERE id = 1").column_names

    assert names_after_a_write() == ("id", "a", "b")
    client.execute("ALTER TABLE t ADD COLUMN added")
    assert names_after_a_write() == ("id", "a", "b", "added")
    client.rollback()
    assert names_after_a_write() == ("id", "a", "b")


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore:a write uses the rowid")
@pytest.mark.parametrize("block", [nullcontext, Connection.migration], ids=["plain", "migration"])
@pytest.mark.parametrize(
    ("columns", "copy", "is_local"),
    [
        ("name UNIQUE, n", "SELECT * FROM source", False),
        ("name, n", "SELECT * FROM source", False),
        ("name, n INTEGER PRIMARY KEY", "SELECT * FROM source", True),
        ("name UNIQUE, n", "SELECT * FROM source ORDER BY rowid", True),
        ("name UNIQUE, n", "SELECT * FROM source WHERE true", True),
        ("name UNIQUE, n", "SELECT name, n FROM source", True),
    ],
)
def test_write_by_rowid_after_a_copy_between_new_tables(
    other: Connection, calls: list[Call], block: Any, columns: str, copy: str, is_local: bool
) -> None:
    def run(connection: Any, copying: AbstractContextManager[object]) -> list[Any]:
        connection.execute("BEGIN")
        connection.execute("CREATE TABLE source (name UNIQUE, n, UNIQUE (n, name))")
        connection.execute(f"CREATE TABLE target ({columns})")
        connection.execute("INSERT INTO source VALUES ('a', 3), ('c', 2), ('b', 1)")
        connection.execute("DELETE FROM source WHERE name = 'a'")
        with copying:
            connection.execute(f"INSERT INTO target {copy}")

        [rowid] = connection.execute("SELECT rowid FROM target WHERE name = 'c'").fetchall()
        connection.execute("UPDATE target SET name = 99 WHERE rowid = ?", rowid)
        connection.commit()
        return list(connection.execute("SELECT rowid, * FROM target ORDER BY 1"))

    with closing(sqlite3.connect(":memory:")) as plain:
        expected = run(plain, nullcontext())

    assert run(other, block(other)) == expected
    if is_local and block is nullcontext:
        assert not any(call.dry_runs for call in calls)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("definition", "is_local"),
    [
        ("TEXT DEFAULT 1.50", False),
        ("VARCHAR(9) DEFAULT -1e3", False),
        ("DEFAULT (CAST(1.50 AS TEXT))", False),
        ("REAL DEFAULT 0.0", True),
        ("DEFAULT -1.50", True),
        ("TEXT DEFAULT 007", True),
    ],
)
def test_added_default_is_the_stored_one(
    client: Connection, calls: list[Call], definition: str, is_local: bool
) -> None:
    client.execute("CREATE TABLE offer (name)")
    client.execute("INSERT INTO offer VALUES ('basic')")
    client.execute(f"ALTER TABLE offer ADD COLUMN price {definition}")

    shown = client.execute("SELECT price FROM offer").fetchall()
    assert any(call.dry_runs for call in calls) != is_local

    client.commit()
    assert repr(client.execute("SELECT price FROM offer").fetchall()) == repr(shown)


@pytest.mark.parametrize(
    "step",
    ["INSERT INTO offer SELECT * FROM draft", "ALTER TABLE offer ADD price TEXT DEFAULT 1.50"],
)
def test_same_steps_on_empty_tables_need_no_dry_run(
    client: Connection, calls: list[Call], step: str
) -> None:
    client.execute("CREATE TABLE draft (name TEXT PRIMARY KEY)")
    client.execute("CREATE TABLE offer (name TEXT PRIMARY KEY)")
    client.execute(step)
    client.execute("INSERT INTO offer (name) VALUES ('basic')")
    shown = client.execute("SELECT rowid, * FROM offer").fetchall()
    assert not any(call.dry_runs for call in calls)

    client.commit()
    assert client.execute("SELECT rowid, * FROM offer").fetchall() == shown
