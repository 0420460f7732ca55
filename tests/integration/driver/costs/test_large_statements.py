"""Generated statements and long migrations cost in proportion to their size."""

import gc
import weakref
from collections.abc import Iterator
from contextlib import closing
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._plan.binding import used_tables
from pyrqlite._plan.binding.schema_copy import empty_copy
from tests.support.meter import calls_of, peak_of


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as opened:
        opened.execute("CREATE TABLE licence (id INTEGER PRIMARY KEY, expires)")
        opened.execute("CREATE TABLE result (expires)")
        opened.execute("INSERT INTO licence VALUES (1, '2030-01-01')")
        opened.commit()
        yield opened


def test_json_beside_a_trigger_with_many_writes(connection: Connection) -> None:
    def cost(count: int) -> int:
        table = f"item{count}"
        columns = [f"c{n}" for n in range(count)]
        fills = "".join(
            f"UPDATE {table} SET {name} = coalesce(new.{name}, 0) WHERE id = new.id;"
            for name in columns
        )
        connection.executescript(f"""
            CREATE TABLE {table} (id INTEGER PRIMARY KEY, settings, {", ".join(columns)});
            CREATE TRIGGER fill_{table} AFTER INSERT ON {table} BEGIN {fills} END
        """)
        sql = f"INSERT INTO {table} (settings) VALUES ((SELECT json(?)))"
        calls = calls_of(lambda: connection.execute(sql, ["{}"]))
        connection.commit()
        return calls

    cost(1)
    assert cost(6) < 2.5 * cost(3)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "template", ["UPDATE licence SET expires = CASE {} END", "SELECT CASE {} END FROM licence"]
)
def test_computed_dates(connection: Connection, template: str) -> None:
    connection.autocommit = True

    def cost(count: int) -> int:
        sql = template.format("WHEN id = ? THEN date(? || '') " * count)
        return calls_of(lambda: connection.execute(sql, [0, "now"] * count))

    cost(1)
    assert cost(200) < 10.5 * cost(20)


def copy_through(count: int, step: str = "SELECT * FROM s{0}") -> str:
    steps = "".join(f", s{n + 1} AS ({step.format(n)})" for n in range(count))
    return (
        f"WITH s0 AS (SELECT * FROM licence){steps} INSERT INTO result SELECT expires FROM s{count}"
    )


def test_chain_of_ctes(connection: Connection) -> None:
    connection.execute(copy_through(150))
    with pytest.raises(pyrqlite.NotSupportedError, match="chain of over 160"):
        connection.execute(copy_through(400))

    connection.commit()
    assert connection.execute("SELECT * FROM result").fetchall() == [("2030-01-01",)]


def test_ctes_that_are_read_twice(connection: Connection) -> None:
    connection.autocommit = True

    def cost(count: int) -> int:
        sql = copy_through(count, "SELECT a.* FROM s{0} AS a JOIN s{0} AS b USING (id)")
        return calls_of(lambda: connection.execute(sql))

    cost(1)
    assert cost(4) < 3 * cost(2)


def migrate(connection: Connection, prefix: str, count: int) -> None:
    for n in range(count):
        connection.execute(f"CREATE TABLE {prefix}{n} (id INTEGER PRIMARY KEY, name UNIQUE, a, b)")
        connection.execute(f"INSERT INTO {prefix}{n} (name) VALUES ('first')")


@pytest.mark.slow
@pytest.mark.own_process
def test_memory_of_a_long_migration(connection: Connection) -> None:
    def peak(prefix: str, count: int) -> int:
        used = peak_of(lambda: migrate(connection, prefix, count))
        connection.rollback()
        return used

    peak("warm", 2)
    assert peak("b", 120) < 5 * peak("a", 30)


def test_commit_of_a_migration_compiles_no_write_again(connection: Connection) -> None:
    migrate(connection, "t", 10)
    with mock.patch.object(used_tables, "empty_copy", wraps=empty_copy) as opened:
        connection.commit()
    assert opened.call_count <= 1


def test_a_migration_shares_its_tables(connection: Connection) -> None:
    migrate(connection, "t", 6)
    connection.execute("ALTER TABLE t0 ADD COLUMN c DEFAULT 7")
    connection.execute("DROP TABLE t2")
    connection.execute("INSERT INTO t0 (name) VALUES ('second')")
    assert connection.execute("SELECT c FROM t0").fetchall() == [(7,), (7,)]

    transaction = connection._session.transaction
    assert transaction is not None
    schemas = [write.plan.schema for write in transaction.log.writes if not write.plan.is_ddl]
    assert len({schema.table("t1") for schema in schemas[1:] if schema}) == 1
    assert schemas[-1] is not None
    assert schemas[-1].table("t2") is None
    connection.commit()


@pytest.mark.every_case
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_an_ended_transaction_is_freed(connection: Connection, end: str) -> None:
    migrate(connection, "t", 2)
    transaction = weakref.ref(connection._session.transaction)
    getattr(connection, end)()
    gc.collect()
    assert transaction() is None
