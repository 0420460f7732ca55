"""Move a SQLAlchemy application from a real PostgreSQL server, with the example script."""

from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, NullPool, create_engine, insert, select
from sqlalchemy.ext.compiler import deregister
from sqlalchemy.sql import functions

import pyrqlite
from pyrqlite.admin import verify
from tests.support.pages import EXAMPLES, blocks, paste

pytestmark = [pytest.mark.slow, pytest.mark.every_case]

FOLDER = EXAMPLES / "from_postgresql" / "sqlalchemy"
PAGE = (FOLDER / "README.md").read_text(encoding="utf-8")
HEAD = """
from datetime import datetime
from sqlalchemy import *
from sqlalchemy.orm import declarative_base

Base = declarative_base()
"""
[REMEDIES] = blocks(PAGE, "py")
PORTABLE_MODELS = """
Table(
    "customer", Base.metadata,
    Column("id", BigInteger().with_variant(Integer(), "sqlite"), primary_key=True),
    Column("referrer", ForeignKey("customer.id", ondelete="SET NULL")),
    Column("name", Text, CheckConstraint("name != 'x'"), server_default="it's"),
    Column("key", Uuid, unique=True), Column("seen", UTCDateTime), Column("born", Date),
    Column("wait", Interval), Column("credit", Numeric(15, 6), server_default="1.5"),
    Column("big", BigInteger, server_default="-1"), Column("share", Double),
    Column("photo", LargeBinary, key="image"), Column("is_active", Boolean, server_default=false()),
    Column("extra", JSON(none_as_null=True)), Column("notes", JSON, server_default='{"a":1}'),
    Column("tags", ARRAY(Text).with_variant(JSON(), "sqlite")),
    Column("doubled", Integer, Computed("id * 2", persisted=True)),
    Index("one", "big", unique=True, postgresql_where=text("is_active"), sqlite_where=text("is_active")),
)
Table("Order", Base.metadata, Column("id", Integer, Identity(start=50), primary_key=True))
Table("ticket", Base.metadata, Column("id", Integer, Sequence("numbers", start=7), primary_key=True))
Table(
    "visit", Base.metadata,
    Column("page", Text, primary_key=True), Column("at", DateTime, server_default=func.now()),
)
"""
PORTABLE_ROWS = r"""
CREATE TABLE alembic_version (version_num text);
INSERT INTO customer VALUES
    (1, 2, E'a\r\n', gen_random_uuid(), '2026-07-01 12:00:00.000001+00', '2000-02-29', '-1 day',
     123456789.929786, 9223372036854775807, 0.1::float + 0.2, '\x00ff', true, '{"a": [1.5]}',
     'null', '{a}'),
    (2, 1, '', NULL, NULL, NULL, NULL, NULL, NULL, 'Infinity', '', false, NULL, NULL, NULL);
SELECT setval('customer_id_seq', 10);
INSERT INTO visit SELECT generate_series(1, 10001);
ALTER DATABASE postgres SET timezone = 'Europe/Berlin';
"""
MODELS_THAT_CHANGE = """
Table(
    "account", Base.metadata,
    Column("id", BigInteger, primary_key=True),
    Column("is_admin", Boolean, server_default="false"), Column("is_new", Boolean, server_default="true"),
    Column("token", Uuid, server_default=func.gen_random_uuid()), Column("plan", Text),
    Column("number", Integer, Sequence("numbers")), Column("seen", DateTime(timezone=True)),
    Column("roles", ARRAY(Text)),
    Column("tags", ARRAY(Text).with_variant(JSON(), "sqlite"), server_default="{}"),
    Index("one_admin", "plan", unique=True, postgresql_where=text("is_admin")),
)
Table("slot", Base.metadata, Column("day", Date), UniqueConstraint("day", postgresql_nulls_not_distinct=True))
Table("price", Base.metadata, Column("cents", Integer))
"""
CHANGES_WITHOUT_A_MODEL = """
ALTER TABLE account ADD phone text, ALTER plan SET DEFAULT 'free';
ALTER TABLE price ADD CHECK (cents > 0);
CREATE TABLE legacy (id int);
"""
VALUES_THAT_CHANGE = """
class Hashed(TypeDecorator):
    impl = Text
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return f"hash of {value}"

Table(
    "login", Base.metadata,
    Column("id", Integer, primary_key=True), Column("password", Hashed),
    Column("amount", Numeric(20, 2)), Column("weight", Double), Column("name", Text),
)
"""
NEW_ROWS_THAT_CHANGE = """
Table(
    "event", Base.metadata,
    Column("id", Integer, primary_key=True), Column("key", UUID), Column("title", Text),
    Column("token", Uuid, default=func.gen_random_uuid()),
    Column("version", Uuid, onupdate=func.gen_random_uuid()),
    Column("created", DateTime, server_default=func.now()),
    Column("changed", DateTime, onupdate=func.now()), Column("parent", ForeignKey("event.id")),
    Column("harmless", DateTime, server_default=func.now(), default=datetime.now),
    Column("edits", Integer, onupdate=text("edits + 1")),
)
"""
RULES_WITHOUT_A_MODEL = """
ALTER TABLE event ALTER title SET NOT NULL, DROP CONSTRAINT event_parent_fkey,
    ADD FOREIGN KEY (parent) REFERENCES event ON UPDATE CASCADE;
"""
TABLES_THAT_CHANGE = """
from sqlalchemy.dialects.postgresql import ExcludeConstraint

Table("code", Base.metadata, Column("name", Text, CheckConstraint("name like 'A%'")))
Table("harmless", Base.metadata, Column("mail", Text, CheckConstraint("mail LIKE '%@%'")))
Table(
    "line", Base.metadata,
    Column("id", Integer, primary_key=True, autoincrement=True), Column("part", Integer, primary_key=True),
)
Table("room", Base.metadata, Column("day", Integer), ExcludeConstraint(("day", "="), using="btree"))
Table("word", Base.metadata, Column("name", Text, CheckConstraint("name ~ '^a'")))
"""
TIMES = """
Table(
    "post", Base.metadata,
    Column("created", DateTime, server_default=func.now()), Column("seen", UTCDateTime, default=func.now()),
)
"""


class Move:
    """An application on PostgreSQL, and the tutorial's script for it."""

    def __init__(self, postgresql_url: str, url: str, models: str, setup: str) -> None:
        self.url = url
        address = url.removeprefix("http://")
        old_url = postgresql_url.replace("postgresql:", "postgresql+psycopg:")
        self.old = create_engine(old_url, poolclass=NullPool)
        self.new = create_engine(f"sqlite+rqlite://{address}/app", poolclass=NullPool)

        source = HEAD + models
        Path("shop.py").write_text(source)
        names: dict[str, Any] = {}
        exec(source, names)
        self.metadata = names["Base"].metadata
        with self.old.begin() as connection:
            self.metadata.create_all(connection)
            connection.exec_driver_sql(setup)

        script = (FOLDER / "copy_data.py").read_text(encoding="utf-8")
        script = script.replace("postgresql+psycopg://ann:secret@localhost/shop", old_url)
        self.script = script.replace("localhost:4001", address)

    def run(self) -> tuple[int, str]:
        Path("copy_data.py").write_text(self.script)
        result = paste("python copy_data.py", "")
        return result.returncode, result.stdout

    def refusals(self) -> list[str]:
        """Assert that the script fails and stores nothing, and return the names that it lists."""
        status, output = self.run()
        assert status == 1
        assert "Nothing was copied:\n" in output, output
        with closing(pyrqlite.connect(self.url)) as connection:
            query = "SELECT name FROM sqlite_schema WHERE tbl_name NOT GLOB '_pyrqlite_*'"
            assert connection.execute(query).fetchall() == []

        lines = output.partition("Nothing was copied:\n")[2].splitlines()
        return sorted(line.partition(":")[0] for line in lines)

    def rows(self, engine: Engine) -> list[object]:
        found: list[object] = []
        with engine.connect() as connection:
            for table in self.metadata.sorted_tables:
                flags = [column.is_(None) for column in table.columns]
                found.append(set(map(repr, connection.execute(select(*table.primary_key, *flags)))))
                found.append(sorted(connection.execute(select(table))))
        return found


@pytest.fixture
def application(
    postgresql_url: str, empty_nodes: list[str]
) -> Iterator[Callable[[str, str], Move]]:
    yield lambda models, setup: Move(postgresql_url, empty_nodes[0], models, setup)
    deregister(functions.now)  # the page's remedy applies to the whole process


def test_old_and_new_rows_are_equal(application: Callable[[str, str], Move]) -> None:
    move = application(REMEDIES + PORTABLE_MODELS, PORTABLE_ROWS)
    status, output = move.run()
    assert status == 0, output

    tables = move.metadata.tables
    for engine in (move.old, move.new):
        with engine.begin() as connection:
            for name in ("customer", "Order", "ticket"):
                connection.execute(insert(tables[name]))
            seen = datetime.fromisoformat("2026-01-01T12:00+02:00")
            connection.execute(insert(tables["customer"]), {"seen": seen})

    expected = move.rows(move.old)
    assert move.rows(move.new) == expected
    assert verify(move.url, watch=0).equal

    # Once the application is live, running the script by mistake loses nothing.
    assert "already exists" in move.run()[1]
    assert move.rows(move.new) == expected


def test_models_that_mean_something_else(application: Callable[[str, str], Move]) -> None:
    move = application(MODELS_THAT_CHANGE, CHANGES_WITHOUT_A_MODEL)

    columns = [
        "id",
        "is_admin",
        "is_new",
        "number",
        "phone",
        "plan",
        "roles",
        "seen",
        "tags",
        "token",
    ]
    expected = [f"account.{column}" for column in columns]
    assert move.refusals() == [*expected, "legacy", "one_admin", "price", "slot"]
    assert "is_admin: the default false means something else" in move.run()[1]


def test_new_rows_that_would_differ(application: Callable[[str, str], Move]) -> None:
    move = application(NEW_ROWS_THAT_CHANGE, RULES_WITHOUT_A_MODEL)

    columns = ["changed", "created", "key", "title", "token", "version"]
    assert move.refusals() == ["event", *(f"event.{column}" for column in columns)]


def test_tables_that_would_differ(application: Callable[[str, str], Move]) -> None:
    move = application(TABLES_THAT_CHANGE, "SELECT 1")

    assert move.refusals() == ["code", "line", "room", "word"]


def test_remedy_makes_new_times_searchable(application: Callable[[str, str], Move]) -> None:
    move = application(REMEDIES + TIMES, "SELECT 1")
    assert move.run() == (0, "Tables copied: 1\n")

    post = move.metadata.tables["post"]
    for engine in (move.old, move.new):
        with engine.begin() as connection:
            row = connection.execute(insert(post).returning(post)).one()
        with engine.connect() as connection:
            query = select(post).filter_by(**row._asdict())
            assert connection.execute(query).all() == [row]


def test_values_that_change(application: Callable[[str, str], Move]) -> None:
    row = "INSERT INTO login VALUES (1, 'hash of a', 123456789012345678.91, 'NaN', 'ann')"
    move = application(VALUES_THAT_CHANGE, row)

    names = move.refusals()
    assert names == ["login.amount", "login.password", "login.weight"]

    move.script = move.script.replace('{"alembic_version"}', repr(names))
    assert move.run() == (0, "Tables copied: 1\n")
