"""Alembic blocks concurrent writers only during revisions that read or write rows."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

import pytest
from alembic import command
from alembic.config import Config
from alembic.runtime.environment import EnvironmentContext
from alembic.script import ScriptDirectory
from alembic.util import CommandError
from sqlalchemy import Connection, NullPool, create_engine
from sqlalchemy.exc import OperationalError

import pyrqlite
from tests.support.busy_writer import Traffic, busy_writer
from tests.support.interrupts import lose_responses
from tests.support.meter import record_timeouts
from tests.support.servers import RunningServer

ENV = """
import sqlalchemy as sa
from alembic import context
tables = sa.MetaData()
sa.Table("sale", tables, sa.Column("id", sa.Integer, primary_key=True), sa.Column("note", sa.Text))
context.configure(connection=context.config.attributes["connection"], target_metadata=tables)
with context.begin_transaction():
    context.run_migrations()
"""
STEPS = {
    "update": "op.execute('-- all rows\\nUPDATE sale SET note = upper(note)')",
    "many": "op.get_bind().exec_driver_sql('UPDATE sale SET note = upper(note) WHERE id > ?', [(0,), (1,)])",
    "read": "op.get_bind().exec_driver_sql('SELECT * FROM sale').all()",
    "one": "op.execute('UPDATE sale SET note = upper(note) WHERE id = 1')",
    "add": "op.add_column('sale', sa.Column('new', sa.Integer))",
    "rebuild": "with op.batch_alter_table('sale') as table: table.alter_column('note', nullable=False)",
    "drop": "with op.batch_alter_table('sale') as table: table.drop_column('old')",
    "drop_and_index": (
        "with op.batch_alter_table('sale') as table:"
        " table.drop_column('old'); table.create_index('by_note', ['note'])"
    ),
    "pragma": "op.execute('PRAGMA foreign_keys = OFF')",
    "rollback": "op.get_bind().rollback()",
    "fail": "1 / 0",
    "named": "op.execute(\"UPDATE sale SET note = upper(note) WHERE note <> 'alembic_version'\")",
    "create": "op.create_table('other', sa.Column('id', sa.Integer))",
    "index": "op.create_index('by_note', 'sale', ['note'])",
    "block": "with op.get_context().autocommit_block(): op.create_index('by_note', 'sale', ['note'])",
    "idle": "assert not op.get_bind().connection.driver_connection.in_transaction",
}
Writer = Callable[[], AbstractContextManager[Traffic]]


@pytest.fixture(params=["rqlite", "sqlite+rqlite"])
def connection(request: pytest.FixtureRequest, server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as setup:
        setup.executescript(
            "CREATE TABLE sale (id INTEGER NOT NULL PRIMARY KEY, note TEXT); INSERT INTO sale VALUES (1, 'tea')"
        )
    url = server.url.replace("http", request.param, 1)
    with create_engine(url, poolclass=NullPool).connect() as opened:
        yield opened


@pytest.fixture
def writer(monkeypatch: pytest.MonkeyPatch, server: RunningServer) -> Writer:
    return lambda: busy_writer(monkeypatch, server.url, "INSERT INTO sale (note) VALUES (?)", True)


def project(folder: Path, connection: Connection, steps: str) -> Config:
    """Return a project with its first revision applied. The second revision runs the given steps."""
    (folder / "env.py").write_text(ENV)
    (folder / "versions").mkdir()
    body = "\n    ".join(STEPS[step] for step in steps.split())
    for name, before, code in ("a", None, "pass"), ("b", "a", body):
        (folder / "versions" / f"{name}.py").write_text(
            "import sqlalchemy as sa\nfrom alembic import op\n"
            f"revision, down_revision = {name!r}, {before!r}\ndef upgrade():\n    {code}\n"
        )
    config = Config(attributes={"connection": connection})
    config.set_main_option("script_location", str(folder))
    command.upgrade(config, "a")
    connection.commit()
    return config


@pytest.mark.parametrize(
    "steps", ["update", "named", "update add", "many rebuild", "read one rebuild"]
)
def test_rows_are_used_before_the_first_alter(
    tmp_path: Path, connection: Connection, writer: Writer, steps: str
) -> None:
    config = project(tmp_path, connection, steps)
    with writer() as traffic:
        command.upgrade(config, "b")
    assert traffic.locks == 1
    assert traffic.count("INSERT INTO _alembic_tmp_") == ("rebuild" in steps)
    notes = connection.exec_driver_sql("SELECT note FROM sale ORDER BY id").scalars().all()
    assert (notes[0], len(notes)) == ("TEA", 1 + traffic.inserts)


def test_inspection_and_rebuilds_take_no_extra_lock(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "pragma rebuild")
    with writer() as traffic:
        command.current(config)
        connection.commit()
        command.upgrade(config, "b")
        with pytest.raises(CommandError, match="New upgrade operations"):
            command.check(config)
        connection.commit()
    # With the `sqlite3` interface, every write transaction holds the lock.
    locks = connection.engine.url.drivername == "sqlite+rqlite"
    assert (traffic.locks, traffic.count("INSERT INTO _alembic_tmp_")) == (locks, 1)


@pytest.mark.parametrize("steps", ["drop_and_index", "drop index", "index drop"])
def test_ddl_is_sent_once(
    tmp_path: Path, connection: Connection, writer: Writer, steps: str
) -> None:
    # A batch would copy the fixture's table, to declare its key as SQLAlchemy does.
    connection.exec_driver_sql("DROP TABLE sale")
    connection.exec_driver_sql(
        "CREATE TABLE sale (id INTEGER NOT NULL, note TEXT, old TEXT, PRIMARY KEY (id))"
    )
    connection.commit()
    config = project(tmp_path, connection, steps)
    with writer() as traffic:
        command.upgrade(config, "b")

    assert traffic.count("_alembic_tmp_") == 0
    assert traffic.count("DROP COLUMN") == 1
    assert traffic.count("CREATE INDEX by_note") == 1


def test_queries_after_a_failed_revision_take_no_lock(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "update fail")
    with writer() as traffic:
        with pytest.raises(ZeroDivisionError):
            command.upgrade(config, "b")
        connection.exec_driver_sql("SELECT * FROM sale").all()
        assert (traffic.locks, traffic.is_locked) == (1, False)


def test_a_revision_continues_after_a_rollback(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "rollback update add")
    with writer() as traffic:
        command.upgrade(config, "b")
        connection.commit()
    assert traffic.locks == 1
    assert connection.exec_driver_sql("SELECT note, new FROM sale").first() == ("TEA", None)


def test_a_failed_revision_ends_without_a_rollback(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "fail")
    with connection.begin(), pytest.raises(ZeroDivisionError):
        command.upgrade(config, "b")
    with writer() as traffic:
        connection.exec_driver_sql("SELECT * FROM sale").all()
        assert traffic.locks == 0


def test_revisions_run_without_env_py(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "update fail")
    scripts = ScriptDirectory.from_config(config)
    environment = EnvironmentContext(config, scripts)
    environment.configure(connection, fn=lambda heads, _: scripts._upgrade_revs("b", heads))
    with writer() as traffic:
        with pytest.raises(ZeroDivisionError):
            environment.run_migrations()
        connection.exec_driver_sql("SELECT * FROM sale").all()
        assert (traffic.locks, traffic.is_locked) == (1, False)


@pytest.mark.every_case
@pytest.mark.parametrize("has_env_py", [True, False])
def test_a_failed_revision_undoes_its_alter(
    tmp_path: Path, connection: Connection, has_env_py: bool
) -> None:
    config = project(tmp_path, connection, "add fail")
    scripts = ScriptDirectory.from_config(config)

    def upgrade() -> None:
        if has_env_py:
            command.upgrade(config, "b")
        else:
            environment = EnvironmentContext(config, scripts)
            environment.configure(connection, fn=lambda heads, _: scripts._upgrade_revs("b", heads))
            environment.run_migrations()

    with pytest.raises(ZeroDivisionError), connection.begin():
        upgrade()

    assert list(connection.exec_driver_sql("SELECT * FROM sale").keys()) == ["id", "note"]


def test_an_empty_version_table_takes_no_extra_lock(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "add")
    command.stamp(config, "base")
    connection.commit()
    with writer() as traffic, connection.begin():
        command.upgrade(config, "b")
    assert traffic.locks == (connection.engine.url.drivername == "sqlite+rqlite")


def test_queries_after_alembic_check_take_no_lock(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    config = project(tmp_path, connection, "add")
    command.stamp(config, "b")
    connection.commit()
    with writer() as traffic, connection.begin() as transaction:
        command.check(config)
        connection.exec_driver_sql("SELECT * FROM sale").all()
        transaction.rollback()
    assert traffic.locks == 0


def test_with_sqlite3_isolation_levels_only_a_write_begins_the_transaction(
    tmp_path: Path, connection: Connection, writer: Writer
) -> None:
    driver: Any = connection.connection.driver_connection
    driver.isolation_level = "DEFERRED"
    config = project(tmp_path, connection, "read idle create idle pragma idle update")
    with writer() as traffic:
        command.upgrade(config, "b")
    assert traffic.locks == 1


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize(
    ("steps", "text"),
    [
        ("index", "CREATE INDEX by_note"),
        ("block", "CREATE INDEX by_note"),
        ("many", "upper(note)"),
        ("rebuild", "INSERT INTO _alembic_tmp_"),
    ],
)
def test_revision_waits_for_an_hour(
    tmp_path: Path,
    connection: Connection,
    monkeypatch: pytest.MonkeyPatch,
    steps: str,
    text: str,
    autocommit: bool,
) -> None:
    if autocommit:
        connection.execution_options(isolation_level="AUTOCOMMIT")
    config = project(tmp_path, connection, steps)
    timeouts = record_timeouts(monkeypatch, text)
    command.upgrade(config, "b")
    connection.commit()
    assert timeouts == {3600}

    timeouts = record_timeouts(monkeypatch, "visit")
    connection.exec_driver_sql("CREATE TABLE visit (n)")
    connection.commit()
    assert timeouts == {60}


def test_unknown_outcome_says_when_to_stamp(
    tmp_path: Path, connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = connection.engine.url.update_query_dict({"exactly_once": "false"})
    with create_engine(url, poolclass=NullPool).connect() as unprotected:
        config = project(tmp_path, unprotected, "index")
        lose_responses(monkeypatch, "CREATE INDEX by_note")
        with pytest.raises(OperationalError, match="alembic stamp"):
            command.upgrade(config, "b")
