"""A script that gives existing rows random IDs has SQLite's result, or stores nothing."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, NotSupportedError, OperationalError
from pyrqlite._engine.script import script_runs as script
from pyrqlite._transaction.statements.dispatch import execute_in
from tests.support.clients import query
from tests.support.node_contents import differing_tables, wait_for_replication
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory

SCHEMA = """
    CREATE TABLE shop (id INTEGER PRIMARY KEY, code);
    CREATE TABLE till (shop REFERENCES shop ON DELETE CASCADE);
    INSERT INTO shop (id) VALUES (1), (2), (3);
    INSERT INTO till SELECT id FROM shop
"""
BACKFILL = "UPDATE shop SET code = lower(hex(randomblob(16)))"
COPY = """
    CREATE TABLE next (id INTEGER PRIMARY KEY, code DEFAULT (randomblob(8)));
    INSERT INTO next (id) SELECT id FROM shop
"""
REBUILD = f"{COPY}; DROP TABLE shop; ALTER TABLE next RENAME TO shop"
SCRIPTS = {
    "cascade before the drop": f"REPLACE INTO shop VALUES (1, 0); {REBUILD}",
    "version": f"BEGIN; {BACKFILL}; SELECT 1;; PRAGMA user_version = 7; COMMIT; -- end",
    "new column": "ALTER TABLE shop ADD uid; UPDATE shop SET uid = random(); UPDATE shop SET code = uid",
    "refill": f"""
        BEGIN; PRAGMA defer_foreign_keys = ON; PRAGMA foreign_keys = OFF;
        {COPY}; DELETE FROM shop; INSERT INTO shop (id, code) SELECT * FROM next; DROP TABLE next;
        PRAGMA foreign_keys = ON; COMMIT
    """,
}
SUMMARY = """
    SELECT count(*), count(DISTINCT code), (SELECT count(*) FROM till), user_version
    FROM shop, pragma_user_version
"""


@pytest.fixture
def connection(fk_server: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as opened:
        opened.executescript(SCHEMA)
        yield opened


@pytest.mark.parametrize("name", SCRIPTS)
def test_result_matches_sqlite(connection: Connection, name: str) -> None:
    connection.isolation_level = "DEFERRED"
    connection.executescript(SCRIPTS[name])

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(f"{SCHEMA}; {SCRIPTS[name]}")
        assert query(connection, SUMMARY) == oracle.execute(SUMMARY).fetchall()


def test_failure_stores_nothing(connection: Connection) -> None:
    start = f"DELETE FROM till; PRAGMA user_version = 7; {BACKFILL}"
    with pytest.raises(IntegrityError):
        connection.executescript(f"{start}; INSERT INTO shop (id) VALUES (4), (1)")
    for sql in ("INSERT INTO till VALUES (last_insert_rowid())", "ANALYZE"):
        with pytest.raises(NotSupportedError, match="bind them"):
            connection.executescript(f"{start}; {sql}")

    assert query(connection, SUMMARY) == [(3, 0, 3, 0)]


def test_dump_with_children_first_is_refused(connection: Connection) -> None:
    """Its foreign key check is a query, which a transaction's commit would not include."""
    dump = """
        CREATE TABLE drawer (safe REFERENCES safe, code DEFAULT (randomblob(8)));
        INSERT INTO drawer (safe) SELECT id FROM shop;
        CREATE TABLE safe (id INTEGER PRIMARY KEY);
        INSERT INTO safe VALUES (1), (2)
    """
    with pytest.raises(NotSupportedError, match="bind them"):
        connection.executescript(dump)

    assert query(connection, "SELECT * FROM sqlite_schema WHERE name IN ('drawer', 'safe')") == []


def test_other_writers(
    connection: Connection, fk_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No row can arrive after the copy, and no thread or task can join the transaction."""
    pending = ["INSERT INTO shop (id) VALUES (4); INSERT INTO till VALUES (4)"]

    def interfere(session: Any, transaction: Any, statement: Any, *rest: Any) -> Any:
        assert session.is_shared()
        if statement.verb == "DROP" and pending:
            with (
                closing(pyrqlite.connect(fk_server, lock_timeout=0.01)) as rival,
                pytest.raises(OperationalError, match="locked"),
            ):
                rival.executescript(pending.pop())
        return execute_in(session, transaction, statement, *rest)

    monkeypatch.setattr(script, "execute_in", interfere)
    connection.executescript(
        f"BEGIN; PRAGMA foreign_keys = OFF; {REBUILD}; PRAGMA foreign_keys = ON; COMMIT"
    )

    assert not pending
    assert query(connection, SUMMARY) == [(3, 3, 3, 0)]


@pytest.mark.parametrize(
    "rest", ["CREATE UNIQUE INDEX codes ON shop (code)", "ALTER TABLE shop ADD x"]
)
def test_backfill_that_fires_a_clock_trigger(connection: Connection, rest: str) -> None:
    connection.executescript("""
        ALTER TABLE shop ADD updated_at;
        CREATE TRIGGER touch AFTER UPDATE OF code ON shop BEGIN
            UPDATE shop SET updated_at = CURRENT_TIMESTAMP WHERE id = new.id;
        END
    """)
    connection.executescript(f"{BACKFILL}; {rest}")

    assert query(connection, SUMMARY) == [(3, 3, 3, 0)]
    assert query(connection, "SELECT count(datetime(updated_at)) FROM shop") == [(3,)]


@pytest.mark.cluster
def test_nodes_stay_equal(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(options=NodeOptions(raft_timeout="1s", foreign_keys=True))
    with closing(pyrqlite.connect(cluster.leader().url, isolation_level=None)) as connection:
        connection.executescript(SCHEMA)
        for text in SCRIPTS.values():
            connection.executescript(text)
            wait_for_replication(cluster)
            assert differing_tables(cluster) == set()
