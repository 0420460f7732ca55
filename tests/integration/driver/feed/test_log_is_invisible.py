"""Tracking a table changes neither the application's results nor the requests sent."""

import io
import sqlite3
from contextlib import closing
from typing import Any

import pytest
import sqlalchemy
from alembic.migration import MigrationContext
from alembic.operations import Operations

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import Connection
from tests.integration.driver.feed.consumer import Consumer, begin, catch_up
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import execute_over_http
from tests.support.servers import reset_server

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b)"
WRITES = [
    "INSERT INTO t VALUES (50, 1, 1), (60, 2, 2)",
    "REPLACE INTO t VALUES (70, 1, 3)",
    "INSERT OR IGNORE INTO t VALUES (80, 1, 3)",
    "INSERT INTO t VALUES (90, 2, 0) ON CONFLICT DO UPDATE SET b = 5",
    "UPDATE t SET b = b + 1",
    "DELETE FROM t",
]
OWN_OBJECTS = "SELECT name FROM sqlite_schema WHERE type = 'trigger' OR name = '_pyrqlite_changes'"


@pytest.mark.parametrize("isolation_level", [None, "DEFERRED"])
def test_counts_match_sqlite(url: str, connection: Connection, isolation_level: Any) -> None:
    def counts(database: Any) -> list[object]:
        found: list[object] = []
        with closing(database):
            for sql in WRITES:
                cursor = database.execute(sql)
                found += [cursor.rowcount, cursor.lastrowid, database.total_changes]
                found += database.execute("SELECT changes(), total_changes(), last_insert_rowid()")
            database.commit()
        return found

    execute_over_http(url, TABLE)
    connection.admin.track()
    plain = sqlite3.connect(":memory:", isolation_level=isolation_level)
    plain.execute(TABLE)
    assert counts(pyrqlite.sqlite3.connect(url, isolation_level=isolation_level)) == counts(plain)


@pytest.mark.usefixtures("fake_clock")  # the commit does not recheck its reads
def test_a_transaction_sends_the_same_requests(url: str, connection: Connection) -> None:
    def paths() -> list[str]:
        for _ in range(2):
            sent = count_requests(connection)
            with connection.transaction():
                for sql in WRITES[:-1]:
                    connection.execute(sql)
                query(connection, "SELECT * FROM t WHERE id = 70")
            connection.execute(WRITES[-1])
        return sent.paths

    execute_over_http(url, TABLE)
    untracked = paths()
    connection.admin.track()
    assert paths() == untracked


def test_untrack_leaves_nothing(url: str, connection: Connection) -> None:
    connection.admin.track()
    connection.executescript(f"{TABLE}; CREATE TABLE u (a)")
    connection.admin.untrack("T")
    tables = "SELECT DISTINCT tbl_name FROM sqlite_schema WHERE type = 'trigger' ORDER BY 1"
    assert query(connection, tables) == [("_pyrqlite_changes",), ("u",)]
    connection.admin.untrack()
    connection.execute("CREATE TABLE later (a)")
    assert query(connection, OWN_OBJECTS) == []


def test_iterdump_has_no_log(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, WRITES[0])
    with closing(pyrqlite.sqlite3.connect(url)) as database:
        assert "_pyrqlite_" not in "".join(database.iterdump())


def test_a_dump_is_loaded_beside_a_log(url: str, consumer: Consumer) -> None:
    begin(url, consumer, "CREATE TABLE t (a, b, PRIMARY KEY (a, b))", "INSERT INTO t VALUES (1, 2)")
    consumer.connection.admin.backup(dump := io.BytesIO(), fmt="sql")
    reset_server(url)
    with closing(pyrqlite.connect(url, autocommit=True, user="new")) as connection:
        connection.admin.track()
        connection.admin.load(io.BytesIO(dump.getvalue()))
        execute_over_http(url, "INSERT INTO t VALUES (3, 4)")
        assert len(catch_up(url, Consumer(connection))) == 3


@pytest.mark.slow
def test_alembic_migrates(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, WRITES[0], "CREATE UNIQUE INDEX by_b ON t (b)")
    engine = sqlalchemy.create_engine(url.replace("http", "rqlite"))
    with engine.begin() as migrating:
        operations = Operations(MigrationContext.configure(migrating))
        operations.drop_index("by_b")
        operations.drop_column("t", "b")
        with operations.batch_alter_table("t") as batch:
            batch.alter_column("a", type_=sqlalchemy.Text)
            batch.alter_column("id", new_column_name="number")
    assert sqlalchemy.inspect(engine).get_table_names() == ["t"]
    engine.dispose()
    assert [change.row for change in catch_up(url, consumer)] == [None, (50, "1"), (60, "2")]
