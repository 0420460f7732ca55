"""Alembic's batch mode avoids the copy where it can, and has the result of a SQLite file."""

import asyncio
import io
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine

from tests.support.busy_writer import busy_writer
from tests.support.properties import slow_except
from tests.support.servers import RunningServer

Change = Callable[[Any], object]
Work = Callable[[sa.Connection], Any]

INSTANT: dict[str, Change] = {
    "null": lambda batch: batch.alter_column("name", nullable=True),
    "rename": lambda batch: batch.alter_column("note", new_column_name="remark"),
    "add": lambda batch: batch.add_column(sa.Column("n", sa.Integer, server_default=sa.text("7"))),
    "comment": lambda batch: batch.alter_column("note", comment="free text"),
}
# These are in place, but visit every row.
REWRITES: dict[str, Change] = {
    "not null": lambda batch: batch.alter_column("size", nullable=False),
    "drop": lambda batch: batch.drop_column("note"),
    "index": lambda batch: (INSTANT["comment"](batch), batch.create_index("sizes", ["size"])),
}
COPIES: dict[str, Change] = {
    "longer": lambda batch: batch.alter_column("name", type_=sa.String(99)),
    "check": lambda batch: batch.create_check_constraint("positive", "size > 0"),
    "unique": lambda batch: batch.create_unique_constraint("one", ["size"]),
    "default": lambda batch: batch.alter_column("note", server_default="none"),
    "conversion": lambda batch: batch.alter_column("size", type_=sa.Text),
    "python default": lambda batch: (
        INSTANT["comment"](batch),
        batch.add_column(sa.Column("n", sa.Integer, default=7)),
    ),
}


def run(url: str, work: Work, *, is_async: bool = False, **options: Any) -> Any:
    """Call `work` with a new connection, and return its result."""

    async def in_loop() -> Any:
        engine = create_async_engine(url, poolclass=sa.NullPool, **options)
        async with engine.connect() as connection:
            return await connection.run_sync(work)

    if is_async:
        return asyncio.run(in_loop())
    with sa.create_engine(url, poolclass=sa.NullPool, **options).connect() as connection:
        return work(connection)


def create(connection: sa.Connection, name: str = "run", **options: Any) -> sa.Table:
    table = sa.Table(
        name,
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(9), nullable=False),
        sa.Column("size", sa.Integer),
        sa.Column("note", sa.Text),
        sa.Index(f"{name}_names", "name"),
        **options,
    )
    table.create(connection)
    connection.exec_driver_sql(f"INSERT INTO {name} VALUES (1, 'a', 2, NULL), (5, 'b', 3, 'x')")
    connection.commit()
    return table


def alter(connection: sa.Connection, change: Change, table: str = "run", **options: Any) -> bool:
    """Apply a change in a batch, and return whether that copied the table."""
    statements = []

    def record(_: object, __: object, sql: str, *___: object) -> None:
        statements.append(sql)

    operations = Operations(MigrationContext.configure(connection))
    sa.event.listen(connection, "before_cursor_execute", record)
    try:
        with operations.batch_alter_table(table, **options) as batch:
            change(batch)
    finally:
        sa.event.remove(connection, "before_cursor_execute", record)
    return any("RENAME TO" in sql for sql in statements)


def describe(connection: sa.Connection, table: str = "run") -> list[Any]:
    inspector = sa.inspect(connection)
    description = [
        connection.exec_driver_sql(f"PRAGMA table_info({table})").all(),
        connection.exec_driver_sql(f"SELECT * FROM {table}").all(),
        inspector.get_indexes(table),
        inspector.get_check_constraints(table),
        inspector.get_unique_constraints(table),
        inspector.get_table_names(),
    ]
    connection.rollback()
    return description


def url_of(server: RunningServer, scheme: str = "rqlite") -> str:
    return server.url.replace("http", scheme, 1)


@pytest.mark.parametrize("level", slow_except(["SERIALIZABLE", "AUTOCOMMIT"], "SERIALIZABLE"))
@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "asyncio"])
@pytest.mark.parametrize("scheme", slow_except(["rqlite", "sqlite+rqlite"], "rqlite"))
def test_result_is_that_of_sqlite(
    server: RunningServer, scheme: str, is_async: bool, level: str
) -> None:
    changes = INSTANT | REWRITES | COPIES

    def work(connection: sa.Connection) -> tuple[dict[str, Any], set[str]]:
        results = {}
        copied = set()
        for name, change in changes.items():
            table = create(connection)
            if alter(connection, change):
                copied.add(name)
            results[name] = describe(connection)  # the batch has committed
            table.drop(connection)
            connection.commit()
        return results, copied

    expected, copied_by_sqlite = run("sqlite://", work)
    results, copied = run(url_of(server, scheme), work, is_async=is_async, isolation_level=level)

    assert results == expected
    assert copied_by_sqlite == set(changes)
    assert copied == set(COPIES)


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "asyncio"])
def test_violation_changes_nothing(server: RunningServer, is_async: bool, level: str) -> None:
    def change(batch: Any) -> None:
        batch.alter_column("size", new_column_name="length")
        batch.alter_column("note", nullable=False)

    def work(connection: sa.Connection) -> None:
        create(connection)
        before = describe(connection)
        with pytest.raises(sa.exc.IntegrityError, match="constraint failed"):
            alter(connection, change)
        connection.rollback()
        assert describe(connection) == before

    run(url_of(server), work, is_async=is_async, isolation_level=level)


@pytest.mark.filterwarnings("error::pyrqlite.DeterminismWarning")
def test_indexed_columns_become_required_without_a_warning(server: RunningServer) -> None:
    def change(batch: Any) -> None:
        batch.alter_column("size", nullable=False)
        batch.alter_column("note", nullable=False)

    def work(connection: sa.Connection) -> list[Any]:
        create(connection)
        connection.exec_driver_sql("CREATE INDEX sizes ON run (size)")
        connection.exec_driver_sql("CREATE INDEX notes ON run (note)")
        connection.commit()

        with pytest.raises(sa.exc.IntegrityError, match=r"(?=.*NOT NULL).*note"):
            alter(connection, change)
        connection.rollback()

        # A failed rebuild leaves this table behind on a SQLite file.
        connection.exec_driver_sql("DROP TABLE IF EXISTS _alembic_tmp_run")
        connection.exec_driver_sql("UPDATE run SET note = name")
        connection.commit()

        alter(connection, change)
        return describe(connection)

    assert run(url_of(server), work) == run("sqlite://", work)


@pytest.mark.every_case
@pytest.mark.parametrize("other", [INSTANT["add"], COPIES["unique"]], ids=["in place", "copy"])
def test_dropping_a_column_without_its_index_fails(engine: sa.Engine, other: Change) -> None:
    def change(batch: Any) -> None:
        batch.drop_column("note")
        other(batch)

    with engine.connect() as connection:
        create(connection)
        connection.exec_driver_sql("CREATE INDEX notes ON run (note)")
        connection.commit()
        before = describe(connection)

        with pytest.raises(sa.exc.DBAPIError, match="no such column: note"):
            alter(connection, change)
        connection.rollback()
        assert describe(connection) == before


@pytest.mark.every_case
@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_foreign_key_may_need_an_index_of_its_batch(fk_server: str, level: str) -> None:
    def change(batch: Any) -> None:
        batch.add_column(sa.Column("parent", sa.Integer))
        batch.create_index("sizes", ["size"], unique=True)
        batch.create_foreign_key("has_parent", "run", ["parent"], ["size"])

    def work(connection: sa.Connection) -> list[Any]:
        create(connection)
        assert alter(connection, change)
        connection.exec_driver_sql("INSERT INTO run (name, parent) VALUES ('c', 3)")
        connection.commit()
        return describe(connection)

    url = fk_server.replace("http", "rqlite", 1)
    assert run(url, work, isolation_level=level) == run("sqlite://", work)


@pytest.mark.every_case
@pytest.mark.parametrize("recreate", ["auto", "always"])
def test_failed_index_undoes_the_copy(server: RunningServer, recreate: str) -> None:
    def change(batch: Any) -> None:
        COPIES["longer"](batch)
        batch.create_index("sizes", ["size"], unique=True)

    def work(connection: sa.Connection) -> None:
        create(connection)
        connection.exec_driver_sql("UPDATE run SET size = 1")
        before = describe(connection)
        with pytest.raises(sa.exc.IntegrityError, match="UNIQUE"):
            alter(connection, change, recreate=recreate)
        assert describe(connection) == before

    run(url_of(server), work, isolation_level="AUTOCOMMIT")


def test_recreate_always_copies(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        create(connection)
        assert alter(connection, INSTANT["rename"], recreate="always")


def test_copy_from_needs_no_copy(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        table = create(connection)
        assert not alter(connection, INSTANT["rename"], copy_from=table)


def test_listener_sees_the_rebuild(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        table = create(connection)

        @sa.event.listens_for(table, "before_drop")
        def delete(*_: object, **__: object) -> None:
            connection.exec_driver_sql("DELETE FROM _alembic_tmp_run WHERE id = 1")

        assert alter(connection, INSTANT["rename"], copy_from=table)
        assert connection.exec_driver_sql("SELECT id FROM run").all() == [(5,)]


def test_offline_mode_prints_the_rebuild(engine: sa.Engine) -> None:
    output = io.StringIO()
    with engine.connect() as connection:
        table = create(connection)
        options = {"as_sql": True, "output_buffer": output}
        operations = Operations(MigrationContext.configure(connection, opts=options))
        with operations.batch_alter_table("run", copy_from=table) as batch:
            INSTANT["rename"](batch)
    assert "INSERT INTO _alembic_tmp_run" in output.getvalue()


def test_counter_is_kept_and_trigger_is_lost(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        create(connection, sqlite_autoincrement=True)
        execute = connection.exec_driver_sql
        execute("DELETE FROM run WHERE id = 5")
        execute("CREATE TRIGGER audit AFTER DELETE ON run BEGIN SELECT 1; END")
        connection.commit()

        with pytest.warns(UserWarning, match="drops the trigger audit"):
            assert not alter(connection, INSTANT["rename"])

        assert execute("SELECT name FROM sqlite_schema WHERE name = 'audit'").all() == []
        assert execute("SELECT * FROM sqlite_sequence").all() == [("run", 5)]


def test_batches_in_one_transaction_read_rows_once(
    fk_server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(connection: sa.Connection) -> None:
        create(connection)
        create(connection, "tag")
        insert = "INSERT INTO run (name, size) VALUES (?, 1)"
        with busy_writer(monkeypatch, fk_server, insert, True) as traffic, connection.begin():
            alter(connection, REWRITES["not null"])
            alter(connection, REWRITES["drop"])
            alter(connection, INSTANT["null"])
            alter(connection, COPIES["unique"], "tag")

        assert traffic.count("_alembic_tmp_run (id") == 0
        assert traffic.count("DROP COLUMN") == 1
        assert not traffic.locks
        assert len(describe(connection)[1]) == 2 + traffic.inserts

    run(fk_server.replace("http", "rqlite", 1), work)


REVISION = """
from alembic import op
revision, down_revision = "a", None
def upgrade():
    for table in "large", "small":
        with op.batch_alter_table(table) as batch:
            batch.alter_column("n", server_default="1")
"""


@pytest.mark.slow
def test_large_copy_is_logged_with_the_default_setup(
    engine: sa.Engine, url: str, tmp_path: Path
) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE small (n INTEGER)")
        connection.exec_driver_sql("CREATE TABLE large (n INTEGER)")
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "WITH c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 100000) "
            "INSERT INTO large SELECT n FROM c"
        )

    ini = tmp_path / "alembic.ini"
    command.init(Config(ini), str(tmp_path / "scripts"))
    ini.write_text(ini.read_text().replace("driver://user:pass@localhost/dbname", url))
    (tmp_path / "scripts" / "versions" / "a.py").write_text(REVISION)

    # The loggers exist before env.py configures logging, as when an application runs its upgrade.
    program = "import sqlalchemy_rqlite, alembic.config; alembic.config.main()"
    arguments = [sys.executable, "-c", program, "-c", str(ini), "upgrade", "head"]
    output = subprocess.run(arguments, capture_output=True, text=True, check=True).stderr

    assert "copies the table large, which has about 100,000 rows" in output
    assert "small" not in output


def test_foreign_keys_option_allows_writes_after_changing_a_parent(fk_server: str) -> None:
    def work(connection: sa.Connection) -> None:
        connection.exec_driver_sql("CREATE TABLE metric (run INTEGER REFERENCES run)")
        create(connection)

        with connection.begin():
            connection.exec_driver_sql("BEGIN")
            alter(connection, REWRITES["drop"])
            connection.exec_driver_sql("INSERT INTO metric VALUES (5)")

        with pytest.raises(sa.exc.IntegrityError):
            connection.exec_driver_sql("INSERT INTO metric VALUES (6)")

    run(fk_server.replace("http", "sqlite+rqlite") + "?foreign_keys=on", work)
