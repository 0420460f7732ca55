"""An Alembic revision keeps the child rows that it would keep on a SQLite file."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Engine, NullPool, create_engine, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

import pyrqlite
from sqlalchemy_rqlite import batch_mode

SCHEMA = """
DROP TABLE IF EXISTS note;
DROP TABLE IF EXISTS seat;
DROP TABLE IF EXISTS user;
DROP TABLE IF EXISTS copy;
DROP TABLE IF EXISTS alembic_version;
CREATE TABLE user (id INTEGER PRIMARY KEY, name);
CREATE TABLE note (user REFERENCES user (id) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE seat (user REFERENCES user (id) ON DELETE SET NULL ON UPDATE CASCADE);
INSERT INTO user VALUES (1, 'ann'), (2, 'bob'), (3, 'eve');
INSERT INTO note VALUES (1), (2);
INSERT INTO seat VALUES (1);
"""
CHILDREN = "SELECT user FROM note UNION ALL SELECT user FROM seat"
ALL_CHILDREN = [(1,), (2,), (1,)]
ENV = """
from alembic import context
with context.config.attributes["engine"].connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
REVISION = """
from alembic import context, op
revision = "a"
down_revision = None
def upgrade():
    for sql in context.config.attributes["steps"]:
        op.execute(sql)
"""

ON = "PRAGMA foreign_keys = ON"
OFF = "PRAGMA foreign_keys = OFF"
CREATE = "CREATE TABLE copy (id INTEGER PRIMARY KEY, name)"
COPY = "INSERT INTO copy SELECT * FROM user"
SWAP = ["DROP TABLE user", "ALTER TABLE copy RENAME TO user"]
RECREATE = "CREATE TABLE user (id INTEGER PRIMARY KEY, name)"
REFILL = "INSERT INTO user SELECT * FROM copy"
REPLACE = "REPLACE INTO user VALUES (1, 'amy')"
DELETE = "DELETE FROM user WHERE id = 1"
REVISIONS = {
    "rebuild": [CREATE, COPY, *SWAP],
    "create as": ["CREATE TABLE copy AS SELECT * FROM user", "DROP TABLE user", RECREATE, REFILL],
    "rename first": [
        "PRAGMA legacy_alter_table = ON",
        "ALTER TABLE user RENAME TO copy",
        RECREATE,
        REFILL,
        "DROP TABLE copy",
    ],
    "replace": [REPLACE],
    "refill": [CREATE, COPY, "DELETE FROM user", REFILL],
    "merge": ["DELETE FROM user WHERE id = 2", "UPDATE note SET user = 1"],
    "trigger": [
        CREATE,
        f"CREATE TRIGGER renew AFTER INSERT ON copy BEGIN {REPLACE}; END",
        "INSERT INTO copy VALUES (1, 'amy')",
    ],
    "on, then off": [ON, CREATE, OFF, COPY, *SWAP],
    "off, then on": [OFF, CREATE, COPY, *SWAP, ON, REPLACE],
    "delete and rebuild": ["DELETE FROM user WHERE id = 3", CREATE, COPY, *SWAP],
    "new child": [
        "DROP TABLE note",
        "DROP TABLE seat",
        "CREATE TABLE note (user REFERENCES user ON DELETE CASCADE)",
        "CREATE TABLE seat (user)",
        "INSERT INTO note VALUES (1)",
        REPLACE,
    ],
    "asks for cascades": [ON, DELETE],
    "asks for cascades after DDL": [CREATE, ON, DELETE],
}
WITH_KEYS = "sqlite+rqlite://{}?foreign_keys=on"
AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}
each_url = pytest.mark.parametrize("template", [WITH_KEYS, "rqlite://{}"])


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "env.py").write_text(ENV)
    (tmp_path / "versions").mkdir()
    (tmp_path / "versions" / "a.py").write_text(REVISION)
    return tmp_path


def engine_for(url: str, template: str, create: Any = create_engine, **options: Any) -> Any:
    return create(template.format(url.removeprefix("http://")), poolclass=NullPool, **options)


def upgrade(project: Path, engine: Any, steps: list[str]) -> None:
    if not isinstance(engine, Engine):
        asyncio.run(greenlet_spawn(upgrade, project, engine.sync_engine, steps))
        return

    config = Config(attributes={"engine": engine, "steps": steps})
    config.set_main_option("script_location", str(project))
    command.upgrade(config, "head")


@pytest.mark.parametrize(
    ("template", "options"),
    [
        (WITH_KEYS, {}),
        ("rqlite://{}", AUTOCOMMIT),
        pytest.param(WITH_KEYS, AUTOCOMMIT, marks=pytest.mark.slow),
        pytest.param("rqlite://{}", {}, marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("create", [create_engine, create_async_engine])
def test_children_are_as_on_a_file(
    fk_server: str, project: Path, template: str, options: dict[str, Any], create: Any
) -> None:
    on_file = create_engine(f"sqlite:///{project}/app.db", poolclass=NullPool, **options)
    on_server = engine_for(fk_server, template, create, **options)

    with (
        closing(sqlite3.connect(project / "app.db")) as file,
        closing(pyrqlite.connect(fk_server, autocommit=True)) as server,
    ):
        for name, steps in REVISIONS.items():
            file.executescript(SCHEMA)
            upgrade(project, on_file, steps)
            expected = file.execute(CHILDREN).fetchall()

            server.executescript(SCHEMA)
            upgrade(project, on_server, steps)
            assert server.execute(CHILDREN).fetchall() == expected, name


@each_url
def test_only_the_pragma_makes_a_revision_cascade(
    fk_server: str, project: Path, template: str
) -> None:
    engine = engine_for(fk_server, template)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as server:
        server.executescript(SCHEMA)
        with pytest.raises(IntegrityError, match="may be an older orphan"):
            upgrade(project, engine, [DELETE])
        assert server.execute(CHILDREN).fetchall() == ALL_CHILDREN

        event.listen(engine, "connect", lambda connection, _: connection.execute(ON))
        upgrade(project, engine, [DELETE])
        assert server.execute(CHILDREN).fetchall() == [(2,), (None,)]


@pytest.mark.every_case
@each_url
def test_late_pragma_starts_no_cascade(fk_server: str, project: Path, template: str) -> None:
    """On a file, the UPDATE begins a transaction, in which SQLite ignores the PRAGMA."""
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as server:
        server.executescript(SCHEMA)
        steps = ["UPDATE user SET name = 'amy'", ON, REPLACE]
        upgrade(project, engine_for(fk_server, template), steps)
        assert server.execute(CHILDREN).fetchall() == ALL_CHILDREN


def test_pragma_after_ddl_stops_cascades(fk_server: str, project: Path) -> None:
    """On a file, DDL begins no transaction, so the revision's PRAGMA takes effect."""
    engine = engine_for(fk_server, "rqlite://{}")
    event.listen(engine, "connect", lambda connection, _: connection.execute(ON))
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as server:
        server.executescript(SCHEMA)
        upgrade(project, engine, [CREATE, OFF, REPLACE])
        assert server.execute(CHILDREN).fetchall() == ALL_CHILDREN


def test_only_the_revision_skips_cascades(fk_server: str) -> None:
    engine = engine_for(fk_server, "rqlite://{}")
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as server:
        server.executescript(SCHEMA)
        with (
            engine.connect() as connection,
            Operations.context(MigrationContext.configure(connection)),
            engine.begin() as other,
        ):
            other.exec_driver_sql(DELETE)
        assert server.execute(CHILDREN).fetchall() == [(2,), (None,)]


@pytest.mark.parametrize(
    ("steps", "options", "warnings"),
    [
        ([DELETE, "DELETE FROM user"], AUTOCOMMIT, 1),
        (["DROP TABLE user"], {}, 1),
        ([OFF, DELETE, "DROP TABLE user"], AUTOCOMMIT, 0),
        (["UPDATE user SET name = ''", "DROP TABLE note"], AUTOCOMMIT, 0),
        (REVISIONS["rebuild"], {}, 0),
    ],
)
def test_unchecked_orphans_are_logged_once(
    fk_server: str,
    project: Path,
    steps: list[str],
    options: dict[str, Any],
    warnings: int,
    caplog: pytest.LogCaptureFixture,
) -> None:
    batch_mode._warn_of_orphans.cache_clear()
    with closing(pyrqlite.connect(fk_server)) as server:
        server.executescript(SCHEMA)

    upgrade(project, engine_for(fk_server, WITH_KEYS, **options), steps)
    assert caplog.text.count("orphan rows may remain") == warnings
