"""Statements that use application-defined functions, aggregates and collations."""

import time
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._plan.conflicts.predicate import FetchLimits
from tests.integration.driver.client_objects.steps import define
from tests.support.clients import write_by_queue
from tests.support.meter import count_requests
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

# A split write finds the rows of a table without a key by their rowids.
pytestmark = pytest.mark.filterwarnings("ignore:a write uses the rowid")


@pytest.fixture(autouse=True)
def _functions(compare: Compare) -> None:
    compare(define)


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("SELECT shout(?), shout(? || 'x') AS named, ?", ("a", "b", 1.0)),
        ("SELECT shout(name) FROM customer WHERE id = :id AND shout(:id) <> ''", {"id": "9d"}),
        ("SELECT kinds(price, photo, day, twice) FROM sale ORDER BY customer, number", ()),
        ("SELECT * FROM customer WHERE name REGEXP ? AND secret > ? ORDER BY id", ("^[Ab]", "s")),
        ("SELECT shout(id) FROM customer WHERE name = 'BOB' OR secret IS NULL ORDER BY 1", ()),
        ("SELECT shout(id) AS s FROM customer WHERE s > '5' AND name IN ('zoë', 'BOB')", ()),
        ("SELECT shout(name), price FROM named ORDER BY price", ()),
        (
            "SELECT shout(c.name), s.number FROM customer c LEFT JOIN sale s ON s.customer = c.id "
            "WHERE c.id IN (?, ?) ORDER BY 1, 2",
            ("9d", "6f1e"),
        ),
        (
            "SELECT id, (SELECT added(number) FROM sale WHERE customer = id) FROM customer "
            "WHERE name <> 'bob' ORDER BY id",
            (),
        ),
        ("SELECT running(number) OVER (ORDER BY price ROWS 1 PRECEDING) FROM sale", ()),
        ("SELECT added(a), count(*) FROM empty", ()),
        ("SELECT id FROM customer ORDER BY name COLLATE backwards LIMIT 2", ()),
        ("SELECT id FROM customer WHERE id > '5' COLLATE backwards", ()),
        ("SELECT rowid, shout(what) FROM log WHERE rowid > 1", ()),
        (
            "WITH c AS (SELECT shout(id) s FROM customer) SELECT s, value FROM c, json_each('[1]') ORDER BY s",
            (),
        ),
        ("SELECT id FROM customer WHERE upper(name) = '<bob>'", ()),
        ("SELECT name FROM search WHERE search MATCH shout(?) ORDER BY rank", ("ann",)),
        ("SELECT name, ? FROM search(shout(?))", (b"\0", "bob")),
        ("SELECT name FROM search WHERE search MATCH fails(?)", ("ann",)),
        ("SELECT id FROM customer WHERE id < pure('5' COLLATE backwards) ORDER BY id", ()),
        ("SELECT id FROM customer WHERE ?1 IS NULL OR id = pure(?1) ORDER BY id", (None,)),
        ("SELECT value FROM log, json_each(counter())", ()),
        ("SELECT fails(id) FROM customer", ()),
        ("SELECT unfit()", ()),
        ("SELECT added(id) FROM customer", ()),
        ("SELECT shout(1, 2)", ()),
        ("SELECT shout(missing) FROM customer", ()),
        ("SELECT shout(1) FROM missing", ()),
    ],
)
def test_a_query_has_the_result_of_sqlite(compare: Compare, sql: str, parameters: Any) -> None:
    compare(lambda connection: connection.execute(sql, parameters))


def test_a_view_may_call_a_function(compare: Compare) -> None:
    compare(
        lambda connection: connection.execute(
            "CREATE VIEW loud AS SELECT upper(id) u FROM customer"
        )
    )
    assert compare(lambda connection: connection.execute("SELECT min(u) FROM loud"))[1] == [
        ("<02bc>",)
    ]


def test_a_replaced_collation_applies_to_columns(compare: Compare) -> None:
    compare(lambda connection: connection.create_collation("NOCASE", lambda a, b: len(a) - len(b)))
    found = compare(
        lambda connection: connection.execute(
            "SELECT id FROM customer WHERE name = 'xxx' ORDER BY id"
        )
    )
    assert found[1] == [("02bc",), ("9d",)]


def test_the_default_collation_cannot_be_replaced(connection: sqlite3.Connection) -> None:
    with pytest.raises(sqlite3.NotSupportedError, match="BINARY"):
        connection.create_collation("binary", lambda a, b: 0)


def test_a_replaced_function_applies_to_generated_columns(compare: Compare) -> None:
    table = "CREATE TABLE t (a, b AS (lower(a))); INSERT INTO t VALUES ('Ab')"
    compare(lambda connection: connection.executescript(table))
    compare(
        lambda connection: connection.create_function("lower", 1, str.swapcase, deterministic=True)
    )
    assert compare(lambda connection: connection.execute("SELECT b FROM t WHERE b = 'aB'"))[1] == [
        ("aB",)
    ]


def test_a_server_in_another_time_zone_drops_no_rows(
    compare: Compare, monkeypatch: pytest.MonkeyPatch
) -> None:
    query = "SELECT shout(day) FROM sale WHERE time(day, ?) = '09:17:00'"
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "ODD-09:17")
            time.tzset()
            assert (
                len(compare(lambda connection: connection.execute(query, ("localtime",)))[1]) == 3
            )
    finally:
        time.tzset()


def test_a_query_sees_uncommitted_writes_and_ddl(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        connection.execute("INSERT INTO customer (id, name) VALUES ('aa', 'new')")
        connection.execute("DELETE FROM customer WHERE id = '9d'")
        first = connection.execute("SELECT shout(name) FROM customer ORDER BY id").fetchall()
        connection.execute("ALTER TABLE customer ADD more DEFAULT 'm'")
        return first, connection.execute(
            "SELECT shout(more), shout(what) FROM customer, log"
        ).fetchall()

    assert compare(run)[0][-1] == ("NEW",)


def test_a_query_sees_ddl_from_other_clients(
    connection: sqlite3.Connection, server: RunningServer
) -> None:
    assert len(connection.execute("SELECT *, shout(what) FROM log").fetchone()) == 2
    with closing(pyrqlite.connect(server.url, autocommit=True, timeout=77)) as other:
        other.execute("ALTER TABLE log ADD more")
    assert len(connection.execute("SELECT *, shout(what) FROM log").fetchone()) == 3


@pytest.mark.parametrize(("changed", "conflicts"), [("6f1e", True), ("9d", False)])
def test_the_commit_validates_the_rows(
    connection: sqlite3.Connection, server: RunningServer, changed: str, conflicts: bool
) -> None:
    connection.execute("BEGIN")
    [name] = connection.execute("SELECT shout(name) FROM customer WHERE id = '6f1e'").fetchone()
    connection.execute("INSERT INTO empty VALUES (?)", (name,))
    with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
        sql = "UPDATE customer SET name = 'other' WHERE id = ?"
        write_by_queue(other, sql, (changed,))  # it ignores the lock
    if conflicts:
        with pytest.raises(pyrqlite.SerializationError):
            connection.commit()
    else:
        connection.commit()


def test_only_the_needed_rows_are_fetched(
    connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "pyrqlite._transaction.workspace.predicate_queries.MAX_LIMITS", FetchLimits(2, 1000)
    )
    for narrow in (
        "SELECT DISTINCT shout(name), number FROM customer JOIN sale ON customer = id WHERE id = '6f1e'",
        "SELECT id FROM customer WHERE id > '5' AND shout(name) <> ''",
        "SELECT DISTINCT shout(name) FROM customer WHERE rowid IN (1, 3)",
        "SELECT id FROM customer WHERE id IN (pure('9D'), pure('6F1E'))",
    ):
        assert len(connection.execute(narrow).fetchall()) == 2
    with pytest.raises(sqlite3.OperationalError, match=r"cannot call shout.*rows.* of customer"):
        connection.execute("SELECT name FROM customer ORDER BY shout(name)")


def test_queries_without_python_functions_take_one_request(connection: sqlite3.Connection) -> None:
    connection.execute("SELECT * FROM log")
    sent = count_requests(connection)
    connection.execute("SELECT lower(name) FROM customer")
    assert len(sent.paths) == 1


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO log VALUES ('a') RETURNING shout(what)",
        "INSERT INTO customer (id) VALUES ('9d') ON CONFLICT DO UPDATE SET name = shout(name)",
        "UPDATE log SET what = (SELECT shout(max(what)) FROM log AS l WHERE l.what < log.what)",
        "UPDATE search SET name = shout(name)",
        "CREATE INDEX loud ON log (pure(what))",
        "SELECT name FROM search ORDER BY shout(name)",
    ],
)
def test_an_error_names_the_function(connection: sqlite3.Connection, sql: str) -> None:
    before = list(connection.iterdump())
    for run in (connection.execute, connection.executescript):
        with pytest.raises(sqlite3.OperationalError, match=r"cannot call (shout|upper|pure)"):
            run(sql)
    connection.commit()
    assert list(connection.iterdump()) == before


def test_a_trigger_does_not_call_the_built_in_function(connection: sqlite3.Connection) -> None:
    trigger = (
        "CREATE TRIGGER loud AFTER INSERT ON empty BEGIN INSERT INTO log VALUES (upper(1)); END"
    )
    with pytest.raises(sqlite3.OperationalError, match="cannot call upper"):
        connection.executescript(f"{trigger}; INSERT INTO empty VALUES (1)")
    with pytest.raises(sqlite3.OperationalError, match="cannot call upper"):
        connection.executemany("INSERT INTO empty VALUES (?)", [(1,)])


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO log VALUES (shout(?)), (counter())",
        "INSERT INTO customer (id, name) SELECT shout(id) || ?, upper(name) FROM customer ORDER BY id",
        "UPDATE customer SET secret = shout(name || ?) WHERE name REGEXP '^[Ab]'",
        "UPDATE sale SET photo = kinds(price, photo, ?) WHERE customer = pure('6F1E')",
        "DELETE FROM log WHERE shout(what) IN ('9D', ?) RETURNING what",
        "UPDATE sale SET price = -length(shout(customer || ?))",
        "UPDATE log SET what = fails(?)",
        "CREATE TABLE made AS SELECT upper(what), price, ? AS mark FROM log, sale",
    ],
)
@pytest.mark.parametrize("level", ["", None])
def test_a_write_has_the_effect_of_sqlite(compare: Compare, sql: str, level: str | None) -> None:
    def run(connection: Any) -> Any:
        connection.isolation_level = level
        cursor = connection.execute(sql, ("x",))
        return cursor.fetchall(), cursor.rowcount, connection.in_transaction

    compare(run)
    compare(lambda connection: connection.commit())
    for table in ("log", "customer", "sale", "search", "made", "pragma_table_info('made')"):
        compare(lambda connection, table=table: connection.execute(f"SELECT * FROM {table}"))  # type: ignore[misc]


def test_each_row_of_executemany_sees_the_earlier_ones(compare: Compare) -> None:
    sql = "UPDATE customer SET name = upper(name) || ? WHERE id = ?"
    assert (
        compare(
            lambda connection: connection.executemany(sql, [(1, "9d"), (2, "9d"), (3, "")]).rowcount
        )
        == 2
    )
    compare(lambda connection: connection.execute("SELECT name FROM customer ORDER BY id"))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT mod(-7, 2), sqrt(?)",
        "SELECT number, ceil(price), ln(number + ?) FROM sale WHERE floor(price) < 9 ORDER BY 1, 2",
        "SELECT root FROM roots WHERE root < ? ORDER BY 1",
        "UPDATE sale SET price = pow(price, 0.5) WHERE number < ?",
        "SELECT sqrt(?, 1)",
    ],
)
def test_the_mathematical_functions_exist(compare: Compare, sql: str) -> None:
    compare(
        lambda connection: connection.execute(
            "CREATE VIEW roots AS SELECT sqrt(price) AS root FROM sale"
        )
    )
    compare(lambda connection: connection.execute(sql, (4,)))
    compare(lambda connection: connection.execute("SELECT price FROM sale ORDER BY 1"))


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE empty SET a = shout(a || ?)",
        "UPDATE empty SET a = shout(?) FROM log WHERE what = a RETURNING a",
        "UPDATE empty SET missing = shout(?)",
        "INSERT INTO log SELECT shout(a) FROM empty WHERE a = ?",
        "DELETE FROM log WHERE shout(what) = ?",
    ],
)
def test_a_write_that_finds_no_row(compare: Compare, sql: str) -> None:
    def run(connection: Any) -> Any:
        cursor = connection.execute(sql, ("x",))
        return (
            cursor.fetchall(),
            cursor.rowcount,
            cursor.description is None,
            connection.in_transaction,
        )

    compare(run)
    compare(
        lambda connection: (
            connection.executescript(sql.replace("?", "'x'")) and connection.in_transaction
        )
    )


def test_a_function_may_run_a_query(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        query = "SELECT shout(name) FROM customer WHERE id = ?"
        connection.create_function(
            "inner_name", 1, lambda id: connection.execute(query, (id,)).fetchone()[0]
        )
        return connection.execute("SELECT inner_name(id) FROM customer ORDER BY id")

    compare(run)


def test_a_function_can_be_replaced(compare: Compare) -> None:
    compare(lambda connection: connection.execute("SELECT shout('a')"))
    compare(lambda connection: connection.create_function("SHOUT", 1, len))
    assert compare(lambda connection: connection.execute("SELECT shout('a')"))[1] == [(1,)]


def test_a_stream_may_call_a_function(connection: sqlite3.Connection) -> None:
    rows = connection.cursor().stream("SELECT shout(id) FROM customer ORDER BY id", size=2)
    assert list(rows) == [("02BC",), ("6F1E",), ("9D",)]
