"""Alembic's batch mode preserves referencing rows and concurrently inserted rows."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Connection, Engine, Integer, NullPool, create_engine, exc, inspect
from sqlalchemy.ext.asyncio import create_async_engine

from tests.support.busy_writer import busy_writer
from tests.support.servers import dialect_url

Run = Callable[[Callable[[Connection], None]], None]
# Longer than Alembic's name for the temporary table.
TABLE = "customer_subscription_billing_agreements"
PARENT = f"""
CREATE TABLE {TABLE} (id INTEGER PRIMARY KEY, code TEXT, up INT, old INT, UNIQUE (id, code));
INSERT INTO {TABLE} VALUES (1, 'a', NULL, 0), (2, 'b', 1, 0)"""


def with_child(action: str, row: str = "1, 'a'") -> str:
    return f"""{PARENT};
    CREATE TABLE "order" (id INT, "the code" TEXT,
        FOREIGN KEY (id, "the code") REFERENCES {TABLE.upper()} (id, code) ON DELETE {action});
    INSERT INTO "order" VALUES ({row})"""


@pytest.fixture(params=["SERIALIZABLE", "AUTOCOMMIT"])
def options(request: pytest.FixtureRequest) -> dict[str, Any]:
    return {"isolation_level": request.param, "poolclass": NullPool}


@pytest.fixture(params=["rqlite", "sqlite+rqlite", "rqlite+aiopyrqlite"])
def run(request: pytest.FixtureRequest, fk_server: str, options: dict[str, Any]) -> Run:
    """Calls a function with a connection of each dialect."""
    url = dialect_url(fk_server).replace("rqlite+pyrqlite", request.param, 1)

    async def in_loop(work: Callable[[Connection], None]) -> None:
        async with create_async_engine(url, **options).connect() as connection:
            await connection.run_sync(work)

    def call(work: Callable[[Connection], None]) -> None:
        if "aio" in request.param:
            asyncio.run(in_loop(work))
        else:
            with create_engine(url, **options).connect() as connection:
                work(connection)

    return call


def execute(connection: Connection, script: str) -> None:
    for sql in script.split(";"):
        connection.exec_driver_sql(sql)


def contents(connection: Connection) -> dict[str, Any]:
    return {
        name: connection.exec_driver_sql(f'SELECT * FROM "{name}"').all()
        for name in inspect(connection).get_table_names()
    }


def batch(connection: Connection, **options: Any) -> Any:
    return Operations(MigrationContext.configure(connection)).batch_alter_table(TABLE, **options)


REFERENCES = {
    "cascade": with_child("CASCADE"),
    "set null": with_child("SET NULL"),
    "set default": with_child("SET DEFAULT"),
    "deferred": with_child("NO ACTION DEFERRABLE INITIALLY DEFERRED"),
    "pragma": "PRAGMA foreign_keys = ON;" + with_child("CASCADE"),
    "self": PARENT.replace(
        "UNIQUE (id, code)", f"FOREIGN KEY (up) REFERENCES {TABLE} (id) ON DELETE CASCADE"
    ),
}


@pytest.mark.parametrize("kind", REFERENCES)
@pytest.mark.slow
def test_referencing_rows_are_kept(run: Run, kind: str) -> None:
    def work(connection: Connection) -> None:
        execute(connection, REFERENCES[kind])
        before = contents(connection)
        with batch(connection) as table:  # in the transaction that wrote the rows
            table.drop_column("old")
        connection.commit()
        with batch(connection) as table:
            table.alter_column("code", nullable=False)
        connection.commit()
        assert contents(connection) == {**before, TABLE: [(1, "a", None), (2, "b", 1)]}

    run(work)


VIOLATIONS: dict[str, Callable[[Any], object]] = {
    "NOT NULL": lambda table: table.alter_column("up", nullable=False),
    "UNIQUE": lambda table: table.create_unique_constraint("one", ["old"]),
    "CHECK": lambda table: table.create_check_constraint("some", "old > 0"),
    "FOREIGN KEY": lambda table: table.create_foreign_key("old", TABLE, ["old"], ["id"]),
}


def test_constraint_violations_abort_the_rebuild(run: Run) -> None:
    def work(connection: Connection) -> None:
        if connection.engine.url.drivername == "sqlite+rqlite":  # foreign keys default to off
            execute(connection, "PRAGMA foreign_keys = ON")
        execute(connection, with_child("CASCADE"))
        connection.commit()
        before = contents(connection)
        for kind, change in VIOLATIONS.items():
            connection.rollback()
            with (
                pytest.raises(exc.IntegrityError, match=kind),
                connection.begin(),
                batch(connection) as table,
            ):
                change(table)
            assert contents(connection) == before

    run(work)


def test_table_is_copied_once_with_a_concurrent_writer(
    run: Run, fk_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(connection: Connection) -> None:
        execute(connection, with_child("CASCADE"))
        execute(connection, f"CREATE INDEX codes ON {TABLE} (code)")
        execute(
            connection,
            "CREATE TABLE version (v TEXT PRIMARY KEY); INSERT INTO version VALUES ('a')",
        )
        connection.commit()
        with busy_writer(
            monkeypatch, fk_server, f"INSERT INTO {TABLE} (code) VALUES (?)", False
        ) as traffic:
            for column in ("old", "up"):
                with batch(connection, recreate="always") as table:
                    table.drop_column(column)
            execute(connection, "UPDATE version SET v = 'b' WHERE v = 'a'")
            connection.commit()
        assert traffic.count("INSERT INTO _alembic_tmp_") == 2
        # With the `sqlite3` interface, every write transaction holds the lock.
        assert not traffic.locks or connection.engine.url.drivername == "sqlite+rqlite"
        found = contents(connection)
        assert (len(found[TABLE]), found["order"]) == (2 + traffic.inserts, [(1, "a")])

    run(work)


def test_new_column_is_backfilled_with_a_concurrent_writer(
    run: Run, fk_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(connection: Connection) -> None:
        execute(connection, with_child("CASCADE"))
        connection.commit()
        with busy_writer(
            monkeypatch, fk_server, f"INSERT INTO {TABLE} (code) VALUES (?)", True
        ) as traffic:
            connection.begin()
            with batch(connection) as table:
                table.add_column(Column("new", Integer, server_default="0"))
            execute(connection, f"UPDATE {TABLE} SET new = id")
            with batch(connection) as table:
                table.alter_column("new", nullable=False)
            connection.commit()
        assert traffic.count("INSERT INTO _alembic_tmp_") == 1
        found = contents(connection)
        assert (len(found[TABLE]), found["order"]) == (2 + traffic.inserts, [(1, "a")])
        assert [row.new for row in found[TABLE][:2]] == [1, 2]

    run(work)


def rebuild(connection: Connection, child: str) -> None:
    execute(connection, with_child("CASCADE", child))
    connection.commit()
    before = contents(connection)
    with batch(connection) as table:
        table.drop_column("old")
    connection.commit()
    assert contents(connection) == {**before, TABLE: [(1, "a", None), (2, "b", 1)]}


def test_rebuild_without_referencing_rows(run: Run) -> None:
    run(lambda connection: rebuild(connection, "1, NULL"))


def test_rebuild_without_fk(engine: Engine) -> None:
    with engine.connect() as connection:
        rebuild(connection, "1, 'a'")
