"""A revision's new row does not inherit the children of a deleted row whose key SQLite reuses."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, nullcontext, suppress
from typing import Any

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.util import greenlet_spawn

import pyrqlite
from pyrqlite import Connection
from tests.support.meter import measure
from tests.support.servers import RunningServer

Step = str | Callable[[Operations], object]


class Base(DeclarativeBase):
    pass


class Role(Base):
    __tablename__ = "role"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


SCHEMA = """
DROP TABLE IF EXISTS member;
DROP TABLE IF EXISTS role;
DROP TABLE IF EXISTS other;
CREATE TABLE role (id INTEGER PRIMARY KEY, name TEXT UNIQUE, note TEXT);
CREATE TABLE member (name TEXT, role INT REFERENCES role ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO role (name) VALUES ('staff'), ('trial');
INSERT INTO member VALUES ('ann', 1), ('eve', 2);
"""
MEMBERS = "SELECT member.name, role.name FROM member LEFT JOIN role ON id = role ORDER BY 1"
UNCHANGED = [("ann", "staff"), ("eve", "trial")]
ROLES = sa.table("role", sa.column("id"), sa.column("name"))
DELETE = "DELETE FROM role WHERE name = 'trial'"
ADD = "INSERT INTO role (name) VALUES ('admin')"
MOVE = "UPDATE member SET role = (SELECT id FROM role WHERE name = 'admin')"
MOVE_ORPHANS = "UPDATE member SET role = 1 WHERE role NOT IN (SELECT id FROM role)"
WITH_KEYS = "sqlite+rqlite://{}?foreign_keys=on"


def add_with_orm(op: Operations) -> None:
    with Session(op.get_bind()) as session:
        session.add_all([Role(name="admin"), Role(name="guest")])
        session.flush()


def put_back_with_orm(op: Operations) -> None:
    with Session(op.get_bind()) as session:
        session.add(Role(id=2, name="trial"))
        session.flush()


def rebuild(op: Operations) -> None:
    with op.batch_alter_table("role", recreate="always") as batch:
        batch.drop_column("note")


def recreate(definition: str) -> list[Step]:
    return [
        "DROP TABLE role",
        f"CREATE TABLE role ({definition})",
        "INSERT INTO role (id, name) VALUES (1, 'staff'), (2, 'trial')",
    ]


def with_members(column: str) -> list[Step]:
    return [
        "DROP TABLE member",
        f"CREATE TABLE member (name, {column})",
        "INSERT INTO member VALUES ('ann', '1'), ('eve', '2')",
    ]


REFUSED: dict[str, list[Step]] = {
    "insert": [DELETE, ADD],
    "null key": [DELETE, "INSERT INTO role VALUES (NULL, 'admin', NULL)"],
    "bound null": [DELETE, lambda op: op.execute(ROLES.insert().values(id=None, name="admin"))],
    "bulk_insert": [DELETE, lambda op: op.bulk_insert(ROLES, [{"name": "a"}, {"name": "b"}])],
    "executemany": [
        DELETE,
        lambda op: op.get_bind().exec_driver_sql(
            "INSERT INTO role (id, name) VALUES (?, ?)", [(None, "a"), (9, "b")]
        ),
    ],
    "orm": [DELETE, add_with_orm],
    "select": [DELETE, "INSERT INTO role (name) SELECT name FROM member ORDER BY name"],
    "random": [DELETE, "INSERT INTO role SELECT NULL, name, random() FROM member ORDER BY name"],
    "upsert": [DELETE, f"{ADD} ON CONFLICT (name) DO UPDATE SET note = 1"],
    "replace adds": [DELETE, "REPLACE INTO role (name) VALUES ('admin')"],
    "replace deletes": ["REPLACE INTO role VALUES (1, 'trial', NULL)", ADD],
    "new key": ["UPDATE role SET id = 0 WHERE id = 2", ADD],
    "other order": ["DELETE FROM role", "INSERT INTO role (name) VALUES ('trial'), ('staff')"],
    "second insert": ["DELETE FROM role", "INSERT INTO role VALUES (1, 'staff', NULL)", ADD],
    "gap first": ["DELETE FROM role WHERE id = 1", ADD, "DELETE FROM role", ADD],
    "own rows": [ADD, MOVE, "DELETE FROM role WHERE id = 3", "INSERT INTO role DEFAULT VALUES"],
    "trigger adds": [
        "CREATE TABLE other (name)",
        f"CREATE TRIGGER add_role AFTER INSERT ON other BEGIN {ADD}; END",
        DELETE,
        "INSERT INTO other VALUES (1)",
    ],
    "trigger refills": [f"CREATE TRIGGER refill AFTER DELETE ON role BEGIN {ADD}; END", DELETE],
    "trigger makes room": [
        "CREATE TRIGGER room BEFORE INSERT ON role BEGIN UPDATE role SET id = 0 WHERE id = 2; END",
        ADD,
    ],
    "self-reference": [
        "CREATE TABLE other (id INTEGER PRIMARY KEY, up REFERENCES other ON DELETE CASCADE)",
        "INSERT INTO other VALUES (2, NULL), (1, 2)",
        "DELETE FROM other WHERE id = 2",
        "INSERT INTO other (up) VALUES (1)",
    ],
    "text column": [*with_members("role TEXT REFERENCES role ON DELETE CASCADE"), DELETE, ADD],
    "no action": [*with_members("role REFERENCES role (id)"), rebuild, DELETE, ADD],
    "rebuilt": [DELETE, rebuild, ADD],
    "recreated": [*recreate("id INTEGER PRIMARY KEY, name")[:2], ADD],
    "renamed column": [DELETE, "ALTER TABLE member RENAME role TO was", ADD],
    "renamed table": [DELETE, "ALTER TABLE role RENAME TO other", ADD.replace("role", "other")],
    "savepoint": [
        DELETE,
        "SAVEPOINT early",
        "DELETE FROM member",
        ADD,
        "ROLLBACK TO early",
        ADD,
    ],
    "other children moved": [DELETE, ADD, f"{MOVE} WHERE name = 'ann'"],
    "same value in a unique column": [
        "UPDATE role SET note = id",
        "CREATE UNIQUE INDEX position ON role (note)",
        DELETE,
        "INSERT INTO role (name, note) VALUES ('admin', 2)",
    ],
    "put back": [DELETE, "INSERT INTO role (name) VALUES ('trial')"],
}
ACCEPTED: dict[str, list[Step]] = {
    "insert first": [ADD, MOVE, DELETE],
    "children first": ["DELETE FROM member WHERE role = 2", DELETE, ADD],
    "orphans moved first": [DELETE, MOVE_ORPHANS, ADD],
    "unused key supplied": [DELETE, "INSERT INTO role VALUES (3, 'admin', NULL)", MOVE_ORPHANS],
    "bulk_insert with keys": [
        "DELETE FROM role",
        lambda op: op.bulk_insert(ROLES, [{"id": 2, "name": "trial"}, {"id": 1, "name": "staff"}]),
        ADD,
    ],
    "orm with keys": [DELETE, put_back_with_orm, add_with_orm],
    "keys looked up": [
        "CREATE TABLE other AS SELECT * FROM role",
        "DELETE FROM role",
        "INSERT INTO role (id, name) SELECT id, upper(name) FROM other",
    ],
    "trigger prunes": [
        "CREATE TRIGGER prune AFTER INSERT ON role BEGIN DELETE FROM role WHERE note = 'old'; END",
        ADD,
    ],
    "key is not reused": ["DELETE FROM role WHERE id = 1", ADD, MOVE],
    "autoincrement": [
        *recreate("id INTEGER PRIMARY KEY AUTOINCREMENT, name, note"),
        DELETE,
        ADD,
        MOVE,
    ],
    "supplied key": [
        "DELETE FROM role",
        "INSERT INTO role VALUES (1, 'crew', NULL)",
        "DELETE FROM member WHERE role = 2",
        ADD,
    ],
    "replaced": ["REPLACE INTO role (name) VALUES ('trial')", "UPDATE member SET role = 3"],
    "reference by name": [
        "DROP TABLE member",
        "CREATE TABLE member (name, role REFERENCES role (name) ON DELETE CASCADE)",
        "INSERT INTO member VALUES ('eve', 'trial')",
        DELETE,
        ADD,
        "UPDATE member SET role = 'admin'",
    ],
}
each_engine = pytest.mark.parametrize(
    ("template", "create"),
    [
        (WITH_KEYS, sa.create_engine),
        ("rqlite://{}", create_async_engine),
        pytest.param(WITH_KEYS, create_async_engine, marks=pytest.mark.slow),
        pytest.param("rqlite://{}", sa.create_engine, marks=pytest.mark.slow),
    ],
)


@pytest.fixture
def database(fk_server: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection


def engine_for(url: str, template: str, create: Any = sa.create_engine) -> Any:
    return create(template.format(url.removeprefix("http://")), poolclass=sa.NullPool)


def upgrade(engine: Any, steps: Sequence[Step]) -> None:
    if not isinstance(engine, sa.Engine):
        asyncio.run(greenlet_spawn(upgrade, engine.sync_engine, steps))
        return

    with engine.begin() as connection:
        connection.exec_driver_sql("BEGIN")  # so that DDL is part of the transaction
        with Operations.context(MigrationContext.configure(connection)) as op:
            for step in steps:
                if isinstance(step, str):
                    op.execute(step)
                else:
                    step(op)


def members_on_a_file(steps: Sequence[Step]) -> list[Any]:
    with closing(sqlite3.connect(":memory:")) as file:
        file.executescript(SCHEMA)
        upgrade(sa.create_engine("sqlite://", creator=lambda: file), steps)
        return file.execute(MEMBERS).fetchall()


@each_engine
def test_children_get_no_other_parent(
    fk_server: str, database: Connection, template: str, create: Any
) -> None:
    engine = engine_for(fk_server, template, create)
    stored = []
    for name, steps in REFUSED.items():
        database.executescript(SCHEMA)
        try:
            upgrade(engine, steps)
        except sa.exc.IntegrityError as error:
            message = str(error)
        else:
            message = ""

        if "FOREIGN KEY" not in message or database.execute(MEMBERS).fetchall() != UNCHANGED:
            stored.append(name)

    assert stored == []


@each_engine
def test_correct_revisions_are_as_on_a_file(
    fk_server: str, database: Connection, template: str, create: Any
) -> None:
    engine = engine_for(fk_server, template, create)
    for name, steps in ACCEPTED.items():
        database.executescript(SCHEMA)
        upgrade(engine, steps)
        assert database.execute(MEMBERS).fetchall() == members_on_a_file(steps), name


def test_the_insert_raises(fk_server: str, database: Connection) -> None:
    with pytest.raises(sa.exc.IntegrityError, match="key 2 of a deleted row") as raised:
        upgrade(engine_for(fk_server, WITH_KEYS), [DELETE, ADD, MOVE_ORPHANS])

    assert raised.value.statement == ADD
    assert isinstance(raised.value.orig, pyrqlite.IntegrityError)
    assert raised.value.orig.sqlite_errorname == "SQLITE_CONSTRAINT_FOREIGNKEY"


@pytest.mark.parametrize("block", [nullcontext, sa.Connection.begin_nested])
def test_caught_error_stores_nothing(fk_server: str, database: Connection, block: Any) -> None:
    def try_to_add(op: Operations) -> None:
        with suppress(sa.exc.IntegrityError), block(op.get_bind()):
            op.execute(ADD)

    with pytest.raises(sa.exc.DBAPIError, match="FOREIGN KEY"):
        upgrade(engine_for(fk_server, WITH_KEYS), [DELETE, try_to_add])
    assert database.execute(MEMBERS).fetchall() == UNCHANGED


def test_cascade_that_a_rebuild_has_turned_off(fk_server: str, database: Connection) -> None:
    engine = engine_for(fk_server, WITH_KEYS)
    sa.event.listen(engine, "connect", lambda dbapi, _: dbapi.execute("PRAGMA foreign_keys = ON"))

    with pytest.raises(sa.exc.IntegrityError, match="of a deleted row"):
        upgrade(engine, [rebuild, DELETE, ADD])
    assert database.execute(MEMBERS).fetchall() == UNCHANGED


def test_keys_are_reused_with_foreign_keys_off(fk_server: str, database: Connection) -> None:
    upgrade(engine_for(fk_server, "sqlite+rqlite://{}?foreign_keys=off"), [DELETE, ADD])
    assert database.execute(MEMBERS).fetchall() == members_on_a_file([DELETE, ADD])


def test_keys_are_reused_without_fk(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as database:
        database.executescript(SCHEMA)
        upgrade(engine_for(server.url, "sqlite+rqlite://{}"), [DELETE, ADD])
        assert database.execute(MEMBERS).fetchall() == members_on_a_file([DELETE, ADD])


@pytest.mark.parametrize("rows", [60, pytest.param(20_000, marks=pytest.mark.slow)])
def test_check_takes_no_raft_entries(fk_server: str, database: Connection, rows: int) -> None:
    database.executemany("INSERT INTO role (id) VALUES (?)", [[key] for key in range(3, rows)])
    database.execute("INSERT INTO member SELECT 'bob', id FROM role WHERE id > 50")
    steps = []
    for key in range(3, 43):
        steps.append(f"DELETE FROM role WHERE id = {key}")
        steps.append(f"INSERT INTO role (name) VALUES ('new {key}')")

    engine = engine_for(fk_server, WITH_KEYS)
    assert measure(lambda: upgrade(engine, steps)).entries <= 6
