"""A loop after a migration's DDL gives SQLite's results, and repeats the DDL only a few times."""

import sqlite3
import warnings
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import NullPool, create_engine

import pyrqlite
from pyrqlite import Connection
from pyrqlite._transaction.migrations import migration
from tests.support.clients import write_unless_locked
from tests.support.meter import measure
from tests.support.properties import slow_except

COLUMNS = "(id INTEGER PRIMARY KEY AUTOINCREMENT, n INT UNIQUE, twice AS (n * 2), body, old)"
SCHEMA = f"""
CREATE TABLE item {COLUMNS};
CREATE TABLE part (id INTEGER PRIMARY KEY, item REFERENCES item ON DELETE CASCADE);
CREATE TABLE token (id CHAR(32) PRIMARY KEY, n, old);
CREATE TABLE tally (id INTEGER PRIMARY KEY, n);
INSERT INTO tally VALUES (1, 0);
CREATE TRIGGER removed AFTER DELETE ON item BEGIN UPDATE tally SET n = n + 1 WHERE id = 1; END;
WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 40)
INSERT INTO item (id, n, body) SELECT i, i, iif(i % 2, zeroblob(4000), i / 3.0) FROM r;
DELETE FROM item WHERE id > 35;
INSERT INTO part SELECT id, id FROM item WHERE id > 30;
INSERT INTO token SELECT id, 0, 0 FROM item ORDER BY id;
"""
RENAME = "ALTER TABLE item RENAME old TO older"
CHANGES = {
    "rebuild": [
        f"CREATE TABLE copy {COLUMNS}",
        "INSERT INTO copy (id, n, body) SELECT id, n, body FROM item",
        "DROP TABLE item",
        "ALTER TABLE copy RENAME TO item",
    ],
    "rename_column": [RENAME],
    "rename_table": ["ALTER TABLE item RENAME TO article"],
    "add_column": ["ALTER TABLE item ADD COLUMN stock INT DEFAULT 3 NOT NULL CHECK (stock >= 0)"],
}
UPDATE = "UPDATE item SET n = -n WHERE id = {key}"
LOOPS = {
    "update": ["SELECT * FROM item WHERE id = {key}", UPDATE],
    "insert": ["INSERT INTO item (n) VALUES (100 + {key}) RETURNING id"],
    "delete": ["SAVEPOINT s", "DELETE FROM item WHERE id = {key}", "RELEASE s"],
    "child": ["INSERT INTO part VALUES ({key}, {key})"],
}
MAX_ENTRIES = 18  # includes the lock and the driver's own tables


@pytest.fixture
def connection(connection: Connection) -> Connection:
    connection.executescript(SCHEMA)
    return connection


def loop(*body: str, table: str = "item") -> list[str]:
    return [sql.format(key=key).replace("item", table) for key in range(1, 31) for sql in body]


def run(database: Any, statements: Sequence[str]) -> list[Any]:
    cursors = map(database.execute, statements)
    return [list(map(tuple, cursor)) if cursor.description else None for cursor in cursors]


def migrate(connection: Connection, ddl: Sequence[str], steps: Sequence[str]) -> None:
    """Run a migration, and compare the results of its data steps with SQLite's."""
    with closing(sqlite3.connect(":memory:")) as plain, connection.transaction():
        plain.executescript(";".join([SCHEMA, *ddl, "BEGIN"]))
        with connection.migration():
            for sql in ddl:
                connection.execute(sql)
        assert run(connection, steps) == run(plain, steps)


@pytest.mark.parametrize("body", slow_except(LOOPS, "child"))
@pytest.mark.parametrize("change", slow_except(CHANGES, "rename_table"))
def test_loop_is_linear(connection: Connection, change: str, body: str) -> None:
    table = "article" if change == "rename_table" else "item"
    steps = loop(*LOOPS[body], table=table)
    steps += [f"SELECT * FROM {name} ORDER BY id" for name in (table, "part", "tally")]
    assert measure(lambda: migrate(connection, CHANGES[change], steps)).entries <= MAX_ENTRIES


def test_each_schema_change_gets_a_reload(connection: Connection) -> None:
    steps = [*loop(UPDATE), "ALTER TABLE item RENAME TO article", *loop(UPDATE, table="article")]
    assert measure(lambda: migrate(connection, [RENAME], steps)).entries <= MAX_ENTRIES + 5


def test_rollback_to_discards_the_reloaded_rows(connection: Connection) -> None:
    steps = ["SAVEPOINT s", *loop(UPDATE), "ROLLBACK TO s", "SELECT * FROM item ORDER BY id"]
    migrate(connection, [RENAME], steps)


def test_table_is_not_downloaded_again_and_again(connection: Connection) -> None:
    steps = loop(UPDATE, "UPDATE item SET older = sqlite_version() > '' WHERE id = {key}")[:30]
    cost = measure(lambda: migrate(connection, [RENAME], steps))
    # The commit reads it too, to validate the rows.
    assert sum(request.received_bytes > 70_000 for request in cost.requests) <= 2


def test_key_reservation_causes_no_conflict(connection: Connection, url: str) -> None:
    with closing(pyrqlite.connect(url)) as other, connection.transaction():
        migrate(connection, [RENAME], loop(UPDATE))
        other.execute("INSERT INTO item (n) VALUES (99)")
        other.rollback()
    assert run(connection, ["SELECT count(*) FROM item WHERE n < 0"]) == [[(30,)]]


def test_other_transactions_do_not_reload(connection: Connection) -> None:
    cost = measure(lambda: run(connection, ["BEGIN IMMEDIATE", RENAME, *loop(UPDATE)[:8], "END"]))
    assert max(request.received_bytes for request in cost.requests) < 70_000


@pytest.mark.parametrize(("table", "reason"), [("item", "larger than"), ("token", "no integer")])
def test_warning(
    connection: Connection, monkeypatch: pytest.MonkeyPatch, table: str, reason: str
) -> None:
    monkeypatch.setattr(migration, "MAX_BYTES", 50_000)
    ddl = [RENAME.replace("item", table)]
    with pytest.warns(pyrqlite.PerformanceWarning, match=f"{reason}.*of its own") as caught:
        cost = measure(lambda: migrate(connection, ddl, loop(UPDATE, table=table)[:8]))
    assert len(caught) == 1
    assert max(request.received_bytes for request in cost.requests) < 70_000


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_alembic_batch_mode(connection: Connection, url: str, scheme: str) -> None:
    connection.executescript(
        "CREATE TABLE sale (id INTEGER PRIMARY KEY, n INT); INSERT INTO sale SELECT id, n FROM item"
    )

    def upgrade() -> None:
        with create_engine(url.replace("http", scheme, 1), poolclass=NullPool).begin() as bind:
            bind.exec_driver_sql("DELETE FROM part WHERE id = 0")  # begins the transaction
            with Operations(MigrationContext.configure(bind)).batch_alter_table("sale") as batch:
                batch.alter_column("n", nullable=False)
            for sql in loop(UPDATE, table="sale"):
                bind.exec_driver_sql(sql)

    assert measure(upgrade).entries <= MAX_ENTRIES
    assert run(connection, ["SELECT count(*) FROM sale WHERE n < 0"]) == [[(30,)]]


def test_reload_of_a_renamed_table_takes_the_lock(connection: Connection, url: str) -> None:
    with (
        closing(pyrqlite.connect(url, autocommit=True, lock_timeout=0)) as other,
        connection.transaction(),
    ):
        migrate(connection, CHANGES["rename_table"], loop(UPDATE, table="article")[:6])
        assert not write_unless_locked(other, "DELETE FROM item")


def test_no_reload_at_read_committed(connection: Connection) -> None:
    connection.isolation_level = "READ COMMITTED"
    with pytest.warns(pyrqlite.PerformanceWarning, match="different at the commit"):
        migrate(connection, [RENAME], loop(UPDATE)[:6])


@pytest.mark.parametrize("table", ["item", "part"])
def test_only_volatile_rows_prevent_a_reload(connection: Connection, table: str) -> None:
    column = "body" if table == "item" else "item"
    connection.execute(
        "CREATE TRIGGER counted AFTER INSERT ON token BEGIN "
        f"UPDATE {table} SET {column} = nullif(0 * last_insert_rowid(), 0) WHERE id = 33; END"
    )

    with warnings.catch_warnings(record=True, action="always") as caught, connection.transaction():
        connection.execute("INSERT INTO token (id) VALUES ('new')")
        migrate(connection, [RENAME], loop(UPDATE)[:6])
    assert any("different at the commit" in str(w.message) for w in caught) == (table == "item")
