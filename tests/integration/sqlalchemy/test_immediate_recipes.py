"""The usual SQLAlchemy recipes keep working with `sqlite+rqlite://` and IMMEDIATE transactions."""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Connection, Engine, Integer, MetaData, Table, event, exc

import pyrqlite
from tests.support.engines import both_engines, with_engine

SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, n INT);
    CREATE TABLE child (t INT REFERENCES t ON DELETE CASCADE);
    INSERT INTO t VALUES (1, 1);
    INSERT INTO child VALUES (1);
"""
READ = "SELECT * FROM t"
ADD = "INSERT INTO t (n) VALUES (1)"


def run(connection: Connection, *statements: str) -> None:
    for sql in statements:
        connection.exec_driver_sql(sql)


def count(other: pyrqlite.Connection, source: str = "t") -> Any:
    [(found,)] = other.execute(f"SELECT count(*) FROM {source}").fetchall()
    return found


def on_connect(engine: Engine, *statements: str) -> None:
    @event.listens_for(engine, "connect")
    def configure(connection: Any, record: object) -> None:
        for sql in statements:
            connection.cursor().execute(sql)


def begin_hook(engine: Engine, other: pyrqlite.Connection, *, sql: str, level: str | None) -> None:
    @event.listens_for(engine, "connect")
    def set_level(connection: Any, record: object) -> None:
        connection.isolation_level = level

    @event.listens_for(engine, "begin")
    def begin(connection: Connection) -> None:
        run(connection, sql)

    with engine.connect() as connection:
        run(connection, READ, ADD)
        connection.rollback()

        run(connection, READ, ADD)
        connection.commit()

    assert count(other) == 2


def begin_by_hand(engine: Engine, other: pyrqlite.Connection) -> None:
    with engine.begin() as connection:
        run(connection, READ, "BEGIN IMMEDIATE", ADD)

    assert count(other) == 2


def connect_hook(engine: Engine, other: pyrqlite.Connection) -> None:
    on_connect(
        engine, "SELECT sqlite_version()", "PRAGMA foreign_keys = ON", "PRAGMA journal_mode = WAL"
    )

    for _ in range(2):  # the second checkout pings the connections
        with engine.connect(), engine.connect() as connection:
            other.execute(ADD)  # neither the hook nor the ping holds the lock
            assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
            with pytest.raises(exc.IntegrityError):
                run(connection, "INSERT INTO child VALUES (99)")


def pragma_after_query(engine: Engine, other: pyrqlite.Connection) -> None:
    on_connect(engine, "PRAGMA foreign_keys = ON")
    with engine.begin() as connection:
        run(connection, READ, "PRAGMA foreign_keys = OFF", "DROP TABLE t")

    assert count(other, "child") == 1


def maintenance(engine: Engine, other: pyrqlite.Connection) -> None:
    pragmas = ["PRAGMA optimize", "PRAGMA user_version = 3", "PRAGMA journal_mode = WAL"]
    for sql in ("VACUUM", "ANALYZE", *pragmas):
        with engine.begin() as connection:
            run(connection, sql, READ, sql, ADD)

    assert count(other) == 6


def autocommit(engine: Engine, other: pyrqlite.Connection) -> None:
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        run(connection, READ, ADD)
        other.execute(ADD)

    assert count(other) == 3


def savepoints(engine: Engine, other: pyrqlite.Connection) -> None:
    with engine.begin() as connection:
        run(connection, READ)
        with connection.begin_nested() as savepoint:
            run(connection, ADD)
            savepoint.rollback()

        with connection.begin_nested():
            run(connection, ADD)

    assert count(other) == 2


def claim_blocks_writers(engine: Engine, other: pyrqlite.Connection) -> None:
    with engine.begin() as connection:
        run(connection, f"{READ} ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
        with pytest.raises(pyrqlite.OperationalError, match="locked"):
            other.execute("UPDATE t SET n = 3")

        with connection.begin_nested():
            run(connection, "UPDATE t SET n = 2")

    assert count(other, "t WHERE n = 2") == 1


def create_without_commit(engine: Engine, other: pyrqlite.Connection) -> None:
    table = Table("extra", MetaData(), Column("n", Integer))
    with engine.connect() as connection:
        table.create(connection, checkfirst=True)

    assert count(other, "extra") == 0


def reflect_beside_a_writer(engine: Engine, other: pyrqlite.Connection) -> None:
    metadata = MetaData()
    with engine.begin() as connection:
        run(connection, ADD)
        metadata.reflect(engine)

    assert set(metadata.tables) == {"t", "child"}


def reader_leaves_no_lock(engine: Engine, other: pyrqlite.Connection) -> None:
    with engine.connect() as connection:
        for end in (connection.commit, connection.rollback, connection.close):
            run(connection, READ)
            end()
            other.execute(ADD)

    assert count(other) == 4


def migrate(engine: Engine, other: pyrqlite.Connection, *, is_transactional: bool) -> None:
    with engine.connect() as holder, engine.connect() as connection:
        run(holder, "PRAGMA busy_timeout = 2000")
        assert holder.connection.lock("alembic")

        options = {"transactional_ddl": is_transactional}
        context = MigrationContext.configure(connection, opts=options)
        with context.begin_transaction(_per_migration=not is_transactional):
            run(connection, READ)
            with Operations(context).batch_alter_table("t", recreate="always") as batch:
                batch.add_column(Column("m", Integer))

            run(connection, "UPDATE t SET m = 5")
            with context.autocommit_block():
                run(connection, "VACUUM")

    assert count(other, "t WHERE m = 5") == 1
    assert count(other, "child") == 1


RECIPES: dict[str, Callable[..., None]] = {
    "BEGIN hook": partial(begin_hook, sql="BEGIN", level=None),
    "BEGIN IMMEDIATE hook": partial(begin_hook, sql="BEGIN IMMEDIATE", level=""),
    "BEGIN by hand": begin_by_hand,
    "connect hook": connect_hook,
    "PRAGMA after a query": pragma_after_query,
    "maintenance": maintenance,
    "autocommit": autocommit,
    "savepoints": savepoints,
    "claim": claim_blocks_writers,
    "CREATE without a commit": create_without_commit,
    "reflection beside a writer": reflect_beside_a_writer,
    "reader leaves no lock": reader_leaves_no_lock,
    "Alembic": partial(migrate, is_transactional=False),
    "Alembic in one transaction": partial(migrate, is_transactional=True),
}


@both_engines
@pytest.mark.parametrize("recipe", RECIPES.values(), ids=list(RECIPES))
def test_recipe(fk_server: str, create: Any, recipe: Callable[..., None]) -> None:
    url = f"{fk_server}/?transaction_mode=IMMEDIATE&lock_timeout=0"
    with closing(pyrqlite.connect(fk_server, autocommit=True, lock_timeout=0)) as other:
        other.executescript(SCHEMA)
        with_engine(create, url, partial(recipe, other=other), pool_pre_ping=True)
