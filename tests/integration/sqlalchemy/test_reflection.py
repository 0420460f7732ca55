"""Schema reflection through SQLAlchemy's inspector."""

import re
from collections.abc import Callable

import pytest
import sqlalchemy as sa
from sqlalchemy import Connection, Engine, MetaData, Table, create_engine, inspect, text
from sqlalchemy.engine import ObjectKind

from rqlite_embedded import EmbeddedServer
from tests.support.engines import requests
from tests.support.servers import NO_RETRY, dialect_url

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, code TEXT NOT NULL, CONSTRAINT uq_code UNIQUE (code)) STRICT;
CREATE TABLE child (
    a INTEGER NOT NULL, b VARCHAR(20) DEFAULT 'x' COLLATE NOCASE, c NUMERIC(10, 2),
    d DATETIME DEFAULT CURRENT_TIMESTAMP, e INTEGER GENERATED ALWAYS AS (a + 1) STORED,
    parent_id INTEGER CONSTRAINT fk_parent REFERENCES parent (id) ON DELETE CASCADE,
    CONSTRAINT pk PRIMARY KEY (a, b),
    CONSTRAINT positive CHECK (c > 0)
) WITHOUT ROWID;
CREATE INDEX ix_c ON child (c, d);
CREATE UNIQUE INDEX ix_partial ON child (d) WHERE c > 5;
CREATE VIEW v AS SELECT a, b FROM child;
CREATE TABLE "odd name" ("a b" INTEGER, "select" TEXT, "ü" BLOB);
CREATE TABLE keys (
    x INTEGER, y TEXT, z INTEGER REFERENCES parent ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED,
    CONSTRAINT both UNIQUE (x, y), CONSTRAINT far FOREIGN KEY (x, y) REFERENCES child (a, b) ON UPDATE CASCADE
);
CREATE INDEX ix_expression ON keys (lower(y), x DESC)
"""
# The SQLite dialect behaves the same way.
pytestmark = pytest.mark.filterwarnings("ignore:Skipped unsupported reflection of expression")


def create(connection: Connection, schema: str = SCHEMA) -> None:
    for statement in schema.split(";"):
        connection.exec_driver_sql(statement.strip())


@pytest.fixture
def engine_with_tables(engine: Engine) -> Engine:
    with engine.begin() as connection:
        create(connection)
    return engine


METHODS = [
    "get_table_names",
    "get_view_names",
    "get_schema_names",
    "get_sorted_table_and_fkc_names",
    "get_multi_columns",
    "get_multi_pk_constraint",
    "get_multi_foreign_keys",
    "get_multi_indexes",
    "get_multi_unique_constraints",
    "get_multi_check_constraints",
    "get_multi_table_options",
]


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("committed", [True, False])
def test_same_as_sqlite(engine: Engine, method: str, committed: bool) -> None:
    results = []
    for compared_engine in (create_engine("sqlite://"), engine):
        with compared_engine.connect() as connection:
            create(connection)
            if committed:
                connection.commit()
            results.append(outcome(getattr(inspect(connection), method)))
        compared_engine.dispose()
    assert results[0] == results[1]
    assert results[1] not in ("[]", "{}")


def test_views_and_tables(engine_with_tables: Engine) -> None:
    inspector = inspect(engine_with_tables)
    assert inspector.get_view_definition("v") == "CREATE VIEW v AS SELECT a, b FROM child"
    assert inspector.has_table("child")
    assert inspector.has_table("v")
    assert not inspector.has_table("nobody")
    assert inspector.get_temp_table_names() == inspector.get_temp_view_names() == []
    with pytest.raises(sa.exc.NoSuchTableError):
        inspector.get_columns("nobody")


def test_no_comments_as_in_sqlite(engine_with_tables: Engine) -> None:
    with pytest.raises(NotImplementedError):
        inspect(engine_with_tables).get_table_comment("child")


def test_round_trip(engine_with_tables: Engine) -> None:
    metadata = MetaData()
    metadata.reflect(engine_with_tables, views=True)
    assert sorted(metadata.tables) == ["child", "keys", "odd name", "parent", "v"]
    with engine_with_tables.begin() as connection:
        metadata.drop_all(connection, tables=[metadata.tables[n] for n in ("child", "parent")])
        metadata.create_all(connection, tables=[metadata.tables[n] for n in ("child", "parent")])
    again = MetaData()
    again.reflect(engine_with_tables)
    assert [c.name for c in again.tables["child"].columns] == ["a", "b", "c", "d", "e", "parent_id"]


def test_uncommitted_ddl_is_visible_only_to_its_connection(engine_with_tables: Engine) -> None:
    with engine_with_tables.connect() as connection:
        connection.execute(text("ALTER TABLE parent ADD COLUMN extra TEXT"))
        Table("new", MetaData(), sa.Column("id", sa.Integer, primary_key=True)).create(connection)
        seen = [column["name"] for column in inspect(connection).get_columns("parent")]
        assert seen == ["id", "code", "extra"]
        assert inspect(connection).has_table("new")
    assert not inspect(engine_with_tables).has_table("new")
    assert len(inspect(engine_with_tables).get_columns("parent")) == 2


def test_a_temporary_table_is_reflected(engine: Engine) -> None:
    table = Table("t", MetaData(), sa.Column("id", sa.Integer), prefixes=["TEMPORARY"])
    with engine.connect() as connection, engine.connect() as other:
        table.create(connection)
        assert Table("t", MetaData(), autoload_with=connection).columns.keys() == ["id"]
        assert sa.inspect(connection).get_temp_table_names() == ["t"]
        assert not sa.inspect(other).has_table("t")


ODD = """
CREATE TABLE "br[ack]et" (`b``t` INTEGER PRIMARY KEY AUTOINCREMENT, 'si''ngle' TEXT UNIQUE, "k]k" weird type);
CREATE TABLE "quo""te" ("q""q" INT, other TEXT DEFAULT (datetime('now')), CONSTRAINT "p k" PRIMARY KEY ("q""q"))
    WITHOUT ROWID, STRICT;
CREATE TABLE checks (a INTEGER CHECK (a <> ')'), [b c] TEXT CONSTRAINT [c k] CHECK ([b c] IN ('x', 'CHECK (')));
CREATE TABLE far (
    x INTEGER REFERENCES nobody, y INT REFERENCES "br[ack]et", z INT REFERENCES CHECKS ("b c"),
    CONSTRAINT f FOREIGN KEY (x, y) REFERENCES checks (a, "b c") ON DELETE
    CASCADE, FOREIGN KEY (z) REFERENCES far
);
CREATE TABLE generated (a INT, b INT AS (a + 1), "c,d" TEXT GENERATED ALWAYS AS (coalesce(a, 'x')) STORED);
CREATE TABLE "per%cent" ("co:lon" INT, "?" REAL, ü TEXT COLLATE NOCASE, UNIQUE ("?", ü));
CREATE UNIQUE INDEX "ix[1]" ON "br[ack]et" ("k]k" DESC)
    where
    "k]k" <> ') where';
CREATE INDEX ix_expression ON checks (lower("b c"), a);
CREATE VIEW [a view] AS SELECT a AS one, [b c] FROM checks;
CREATE VIRTUAL TABLE words USING fts5(word, place UNINDEXED)
"""
BROKEN = "; CREATE VIEW broken AS SELECT missing FROM nobody"
NAMES = [
    "br[ack]et",
    'quo"te',
    "checks",
    "far",
    "generated",
    "per%cent",
    "a view",
    "words",
    "words_data",
]
SINGLE_TABLE_METHODS = [
    method.replace("multi_", "") for method in METHODS if method.startswith("get_multi_")
] + [
    "has_table",
    "get_view_definition",
]


def outcome(method: Callable[..., object], *arguments: object, **options: object) -> str:
    """Return the normalized repr of a call's result or error."""
    try:
        return re.sub("0x[0-9a-f]+", "", repr(method(*arguments, **options)))
    except sa.exc.DBAPIError:
        return "DBAPIError"
    except (sa.exc.SQLAlchemyError, NotImplementedError) as error:
        return repr(error)  # early SQLAlchemy 2.0 releases lack SQLite table options


def outcomes(connection: Connection) -> dict[object, str]:
    """Return the outcome of every reflection method, each called on a new inspector."""
    return {
        **{
            (method, name, schema): outcome(
                getattr(inspect(connection), method), name, schema=schema
            )
            for method in SINGLE_TABLE_METHODS
            for name in [*NAMES, "FAR", "nobody", "broken", "sqlite_schema", "sqlite_sequence"]
            for schema in (None, "main", "other")
        },
        **{
            (method, kind, names): outcome(
                getattr(inspect(connection), method), kind=kind, filter_names=names
            )
            for method in METHODS
            if "multi" in method
            for kind in (ObjectKind.TABLE, ObjectKind.VIEW, ObjectKind.ANY)
            for names in (None, ("far", "a view", "nobody"))
        },
    }


@pytest.mark.slow
@pytest.mark.parametrize("broken", [False, True])
def test_unusual_schemas_match_sqlite(engine: Engine, broken: bool) -> None:
    results = []
    for compared_engine in (create_engine("sqlite://"), engine):
        with compared_engine.connect() as connection:
            create(connection, ODD + BROKEN * broken)
            connection.commit()
            results.append(outcomes(connection))
        compared_engine.dispose()
    assert results[0] == results[1]


def test_inspector_can_be_reused_after_ddl(engine_with_tables: Engine) -> None:
    inspector = inspect(engine_with_tables)
    inspector.reflect_table(Table("parent", MetaData()), None)
    with engine_with_tables.begin() as connection:
        connection.execute(text("ALTER TABLE parent ADD COLUMN extra TEXT"))
        connection.execute(text("CREATE INDEX ix_extra ON parent (extra)"))
    assert [index["name"] for index in inspector.get_indexes("parent")] == ["ix_extra"]
    inspector.clear_cache()
    assert [column["name"] for column in inspector.get_columns("parent")][-1] == "extra"


def test_unreachable_server_invalidates_the_connection() -> None:
    with EmbeddedServer(None) as server:
        engine = create_engine(dialect_url(server.url), connect_args={"retry": NO_RETRY})
        connection = engine.connect()
        inspector = inspect(connection)
    with pytest.raises(sa.exc.OperationalError, match="could be reached") as caught:
        inspector.get_columns("parent")
    assert caught.value.connection_invalidated
    connection.close()
    engine.dispose()


def test_requests_for_a_schema_of_many_tables(engine: Engine) -> None:
    metadata = MetaData()
    for n in range(20):
        Table(
            f"t{n}",
            metadata,
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("a", sa.Integer, index=True),
            sa.Column("b", sa.Integer, unique=True),
        )
    metadata.create_all(engine)
    with requests(engine) as sent:
        MetaData().reflect(engine)
    assert len(sent) <= 3  # the driver may also load the schema
    with requests(engine) as sent:
        Table("t7", MetaData(), autoload_with=engine)
    assert len([path for path in sent if path.startswith("/db/")]) == 1  # ignore leader probes
