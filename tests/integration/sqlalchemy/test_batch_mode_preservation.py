"""Alembic's batch mode preserves values and clauses, or else warns or fails without changes."""

from typing import Any

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

from tests.support.busy_writer import busy_writer
from tests.support.properties import slow_except
from tests.support.type_changes import CHANGES, FAILS, KEY

TYPES: dict[str, Any] = {
    "text": sa.String(60),
    "integer": sa.BigInteger(),
    "float": sa.Float(),
    "decimal": sa.Numeric(8, 2),
    "boolean": sa.Boolean(),
    "date": sa.Date(),
    "datetime": sa.DateTime(),
    "time": sa.Time(),
    "uuid": sa.Uuid(),
    "native_uuid": sa.UUID(),
    "json": sa.JSON(none_as_null=True),
    "binary": sa.LargeBinary(),
    "enum": sa.Enum("open", "paid"),
}
ONLY_ALEMBIC = [
    ("text", "paid", "enum", "paid"),
    ("text", str(KEY), "native_uuid", KEY),
    ("text", "00000000-0000-0000-0000-000000000001", "native_uuid", FAILS),
]


def batch(connection: sa.Connection, **options: Any) -> Any:
    return Operations(MigrationContext.configure(connection)).batch_alter_table("bill", **options)


def bill(kind: str) -> sa.Table:
    key = sa.Column("id", sa.Integer, primary_key=True)
    return sa.Table("bill", sa.MetaData(), key, sa.Column("value", TYPES[kind]))


@pytest.mark.parametrize(
    ("old", "value", "new", "expected"), slow_except(CHANGES + ONLY_ALEMBIC, "float")
)
def test_type_change(engine: sa.Engine, old: str, value: Any, new: str, expected: Any) -> None:
    def migrate() -> None:
        with engine.begin() as connection, batch(connection) as operations:
            operations.alter_column("value", type_=TYPES[new])

    table = bill(old)
    with engine.begin() as connection:
        table.create(connection)
        connection.execute(table.insert(), [{"value": value}, {"value": None}])
    if expected is FAILS:
        with pytest.raises(sa.exc.DataError) as caught:
            migrate()
        assert str(caught.value.orig).startswith("cannot convert bill.value")
        expected = value
    else:
        migrate()
        table = bill(new)
    with engine.connect() as connection:
        assert sa.inspect(connection).get_table_names() == ["bill"]
        assert connection.execute(table.select()).all() == [(1, expected), (2, None)]
        assert connection.scalar(sa.select(table.c.id).where(table.c.value == expected)) == 1


def test_rows_can_be_updated_after_an_enum_changes(engine: sa.Engine) -> None:
    table = bill("enum")
    with engine.begin() as connection:
        table.create(connection)
        connection.execute(table.insert().values(value="paid"))
    with engine.begin() as connection:
        with batch(connection) as operations:
            operations.alter_column("value", type_=sa.Enum("open", "settled"))
        connection.exec_driver_sql("UPDATE bill SET value = 'settled' WHERE value = 'paid'")
    with engine.connect() as connection:
        assert connection.scalar(sa.text("SELECT value FROM bill")) == "settled"


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_clauses_survive(fk_server: str, level: str) -> None:
    url = fk_server.replace("http", "rqlite", 1)
    with sa.create_engine(
        url, poolclass=sa.NullPool, isolation_level=level
    ).connect() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE customer (id INTEGER PRIMARY KEY)")
        run("""CREATE TABLE bill (id INTEGER PRIMARY KEY AUTOINCREMENT, old INT,
            code VARCHAR(9) COLLATE NOCASE UNIQUE, prefs JSON DEFAULT '{"mail":true}',
            customer INT DEFAULT 1 REFERENCES customer ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
            CONSTRAINT valid CHECK (code <> ':x'))""")
        run("CREATE INDEX usual ON bill (customer) WHERE code <> ':y'")
        run("INSERT INTO customer VALUES (1)")
        run("INSERT INTO bill (id, code) VALUES (1, 'a'), (5000, 'b')")
        run("DELETE FROM bill WHERE id = 5000")
        connection.commit()
        with batch(connection) as operations:
            operations.drop_column("old")
        with batch(connection) as operations:
            operations.alter_column("code", new_column_name="code", nullable=False)
            operations.alter_column("id", type_=sa.BigInteger)
        connection.commit()
        added = run("INSERT INTO bill (code) VALUES ('c') RETURNING id > 5000, prefs").one()
        assert tuple(added) == (1, '{"mail":true}')
        for code in ("A", ":x"):
            with pytest.raises(sa.exc.IntegrityError):
                run("INSERT INTO bill (code) VALUES (?)", (code,))
        ddl = run("SELECT group_concat(sql) FROM sqlite_schema").scalar_one()
        assert "':y'" in ddl
        assert "INITIALLY DEFERRED" in ddl
        run("DELETE FROM customer")
        assert run("SELECT count(*) FROM bill").scalar() == 0


def test_table_options_survive(engine: sa.Engine) -> None:
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE bill (code TEXT PRIMARY KEY, old INTEGER) STRICT, WITHOUT ROWID")
        with batch(connection) as operations:
            operations.drop_column("old")
        assert run("SELECT wr, strict FROM pragma_table_list WHERE name = 'bill'").all() == [(1, 1)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("column", "ddl", "loss"),
    [
        ("TEXT UNIQUE ON CONFLICT IGNORE", "SELECT 1", "code UNIQUE ON CONFLICT IGNORE"),
        ("JSON COLLATE NOCASE", "SELECT 1", "code COLLATE NOCASE"),
        ("TEXT", "CREATE UNIQUE INDEX codes ON bill (code COLLATE NOCASE)", "index codes"),
        ("TEXT", "CREATE INDEX codes ON bill (code DESC)", "index codes"),
        ("TEXT", "CREATE TRIGGER audit AFTER DELETE ON bill BEGIN SELECT 1; END", "trigger audit"),
    ],
)
def test_dropped_clauses_cause_a_warning(
    engine: sa.Engine, column: str, ddl: str, loss: str
) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE bill (old INT, code {column})")
        connection.exec_driver_sql(ddl)
        with pytest.warns(UserWarning, match=f"{loss}.*copy_from"), batch(connection) as operations:
            operations.drop_column("old")


@pytest.mark.parametrize(
    ("column", "new"),
    [("DATETIME DEFAULT CURRENT_TIMESTAMP", "date"), ("TEXT DEFAULT 'false'", "boolean")],
)
def test_unconverted_default_is_named(engine: sa.Engine, column: str, new: str) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE bill (value {column}, other {column})")
        with pytest.warns(UserWarning, match=r"default of bill\.value"), batch(connection) as first:
            first.alter_column("value", type_=TYPES[new])
        with batch(connection) as second:
            second.alter_column("other", type_=TYPES[new], server_default=None)


def test_a_warning_raised_as_an_error_keeps_the_table(engine: sa.Engine) -> None:
    ddl = "CREATE TABLE bill (old INT, code TEXT UNIQUE ON CONFLICT IGNORE)"
    convention = {"uq": "uq_%(column_0_name)s"}
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql(ddl)
        with (
            pytest.raises(UserWarning, match="ON CONFLICT IGNORE"),
            batch(connection, naming_convention=convention) as operations,
        ):
            operations.drop_column("old")
        query = "SELECT sql FROM sqlite_schema WHERE name LIKE '%bill'"
        assert connection.exec_driver_sql(query).all() == [(ddl,)]


def test_a_handwritten_copy_is_not_converted(engine: sa.Engine) -> None:
    old = bill("text")
    new = bill("integer").to_metadata(old.metadata, name="_alembic_tmp_bill")
    with engine.begin() as connection:
        old.create(connection)
        connection.exec_driver_sql("CREATE TABLE _alembic_tmp_bill (id INT, value INT)")
        connection.execute(old.insert().values(value="paid"))
        lengths = sa.select(sa.func.length(old.c.value))
        connection.execute(new.insert().from_select(["value"], lengths))
        assert connection.scalar(sa.select(new.c.value)) == 4


def test_rebuild_under_a_view(engine: sa.Engine) -> None:
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE bill (old INT, code TEXT)")
        run("CREATE VIEW codes AS SELECT code FROM bill")
        run("INSERT INTO bill VALUES (1, 'a')")
        run("PRAGMA legacy_alter_table = ON")
        with batch(connection) as operations:
            operations.drop_column("old")
        run("PRAGMA legacy_alter_table = OFF")
        assert run("SELECT * FROM codes").all() == [("a",)]


def test_concurrent_inserts_are_converted(fk_server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    url = fk_server.replace("http", "rqlite", 1)
    engine = sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
    insert = "INSERT INTO bill (due, note) VALUES ('2024-05-06', ?)"
    with engine.connect() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE bill (id INTEGER PRIMARY KEY AUTOINCREMENT, due DATE, note TEXT)")
        with (
            busy_writer(monkeypatch, fk_server, insert, True) as traffic,
            batch(connection) as operations,
        ):
            operations.alter_column("due", type_=sa.DateTime)
        assert not traffic.locks
        with (
            pytest.raises(sa.exc.DataError, match="type: 'row 0'"),
            batch(connection) as operations,
        ):
            operations.alter_column("note", type_=sa.Integer)
        assert sa.inspect(connection).get_table_names() == ["bill"]
        stored = run("SELECT due FROM bill").scalars().all()
        assert stored == ["2024-05-06 00:00:00.000000"] * traffic.inserts
