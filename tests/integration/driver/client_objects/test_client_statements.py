"""Statements that run in the client see the cluster's schema, and fetch it only if they need it."""

import sqlite3 as standard
from operator import methodcaller
from typing import Any

import pytest

from pyrqlite import Connection, DatabaseError, NotSupportedError
from pyrqlite._client_objects.connection_sandbox import _UNKNOWN_CHANGES
from tests.integration.driver.client_objects.steps import define, run_all
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.meter import measure
from tests.support.sqlite_oracle import Compare

WRITES_UNKNOWN_ROWS = "CREATE VIRTUAL TABLE search USING fts5(text)"


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT name, type FROM sqlite_schema WHERE tbl_name IN picked ORDER BY name",
        "SELECT name FROM pragma_table_list WHERE name IN picked ORDER BY name",
        "SELECT info.name FROM picked, pragma_table_info(picked.name) AS info ORDER BY 1",
        "PRAGMA table_list(sale)",
    ],
)
def test_query_about_the_schema_of_both_databases(compare: Compare, sql: str) -> None:
    compare(methodcaller("execute", "CREATE TEMP TABLE picked (name)"))
    compare(methodcaller("execute", "INSERT INTO picked VALUES ('sale'), ('picked')"))

    _, rows = compare(methodcaller("execute", sql))

    assert rows


def test_own_foreign_key_setting_needs_no_request(connect: Connect, fake_clock: FakeClock) -> None:
    connection = connect(autocommit=True)
    connection.execute("PRAGMA foreign_keys = OFF")
    connection.execute("CREATE TEMP TABLE node (id INTEGER PRIMARY KEY, parent REFERENCES node)")
    fake_clock.advance(3600)  # the cached schema expires

    cost = measure(lambda: connection.execute("INSERT INTO temp.node VALUES (1, 7)"))

    assert cost.requests == []


def test_function_is_not_folded_if_it_is_an_aggregate(other: Connection) -> None:
    class Count:
        rows = 0

        def step(self, _: object) -> None:
            self.rows += 1

        def finalize(self) -> int:
            return self.rows

    other.create_aggregate("tally", 1, Count)
    other.execute("INSERT INTO t (a) VALUES (1), (2), (3)")

    assert query(other, "SELECT tally(1) FROM t") == [(3,)]


def test_length_guards_are_hidden_from_an_authorizer(compare: Compare) -> None:
    def authorize(action: int, table: str | None, name: str | None, *_: object) -> int:
        if action == standard.SQLITE_FUNCTION and name not in ("hex", "length"):
            return standard.SQLITE_DENY
        return standard.SQLITE_IGNORE if name == "secret" else standard.SQLITE_OK

    def program(connection: Any) -> None:
        connection.setlimit(standard.SQLITE_LIMIT_LENGTH, 1000)
        connection.set_authorizer(authorize)

    compare(program)
    sql = "SELECT secret, length(hex(? || id)) FROM customer WHERE id = '9d'"

    assert compare(methodcaller("execute", sql, ["x"]))[1] == [(None, 6)]
    assert compare(methodcaller("execute", sql, ["x" * 600]))[0] == "DataError"


def test_failures_and_ddl_keep_the_counters_and_the_transaction(compare: Compare) -> None:
    run_all(
        compare,
        """
        CREATE TEMP TABLE draft (what)
        INSERT INTO log VALUES ('kept')
        INSERT INTO draft SELECT json(what) FROM log
        SELECT count(*) FROM log
        INSERT INTO draft VALUES (1), (1)
        CREATE UNIQUE INDEX once ON draft (what)
        SELECT changes()
        COMMIT
        CREATE TABLE copy AS SELECT what FROM draft UNION ALL SELECT 2
        SELECT changes(), last_insert_rowid()
        """,
    )


def test_copy_into_a_temporary_table(compare: Compare) -> None:
    compare(methodcaller("execute", "CREATE TEMP TABLE draft (id PRIMARY KEY, note)"))
    copy = "INSERT INTO draft SELECT what, ? FROM log WHERE true"
    compare(methodcaller("executemany", copy, []))

    upsert = f"{copy} ON CONFLICT DO UPDATE SET note = (SELECT count(*) FROM sale)"
    for _ in range(2):
        compare(methodcaller("execute", upsert, ["new"]))

    assert compare(methodcaller("execute", "SELECT DISTINCT note FROM draft"))[1] == [(3,)]


def test_only_constant_calls_are_evaluated_in_advance(compare: Compare) -> None:
    compare(define)
    run_all(
        compare,
        """
        SELECT count(*) FROM log WHERE counter() > 0
        SELECT name FROM customer WHERE id = pure(trim(' 9D '))
        SELECT name FROM search WHERE search MATCH fails(1)
        """,
    )


def test_aggregate_is_no_search_term(connection: Connection) -> None:
    define(connection)

    with pytest.raises(DatabaseError):
        connection.execute("SELECT name FROM search WHERE search MATCH added(1)")


def test_query_with_a_constant_call_is_one_request(other: Connection) -> None:
    other.create_function("twice", 1, lambda n: 2 * n, deterministic=True)
    other.execute("INSERT INTO t (id, a) VALUES (2, 7)")
    sql = "SELECT a FROM t WHERE id = twice(1)"
    assert query(other, sql) == [(7,)]

    assert len(measure(lambda: other.execute(sql)).requests) == 1


def test_explain_reads_no_rows_and_calls_no_function(connection: Connection) -> None:
    calls: list[int] = []
    connection.create_function("noted", 1, calls.append, deterministic=True)
    connection.execute("CREATE TEMP TABLE draft (note)")
    sql = "SELECT * FROM draft, search WHERE search MATCH note AND note = noted(1)"

    assert connection.execute(f"EXPLAIN QUERY PLAN {sql}").fetchall()
    assert calls == []


def test_insert_may_repeat_the_last_rowid(other: Connection) -> None:
    other.execute("CREATE TEMP TABLE draft (id INTEGER PRIMARY KEY)")
    other.execute("INSERT INTO t (id) VALUES (7)")

    assert other.execute("INSERT INTO draft VALUES (last_insert_rowid())").lastrowid == 7


@pytest.mark.every_case
@pytest.mark.parametrize("counter", ["last_insert_rowid", "changes", "total_changes"])
def test_unknown_counter_is_not_guessed(other: Connection, counter: str) -> None:
    other.execute(f"CREATE TEMP VIEW shown AS SELECT {counter}() AS n")
    other.execute("CREATE TEMP TABLE draft AS SELECT 1 AS n")
    other.execute(WRITES_UNKNOWN_ROWS)

    for sql in ("SELECT n FROM shown", f"SELECT {counter}() FROM draft"):
        with pytest.raises(NotSupportedError, match=counter):
            other.execute(sql)


def test_trigger_counts_its_own_changes_after_an_unknown_count(other: Connection) -> None:
    other.executescript("""
        CREATE TEMP TABLE draft (n);
        CREATE TEMP TABLE saved (n);
        CREATE TEMP TRIGGER counts AFTER INSERT ON draft BEGIN
            INSERT INTO saved VALUES (0), (0);
            INSERT INTO saved VALUES (changes());
        END
    """)
    other.execute(WRITES_UNKNOWN_ROWS)
    other.execute("INSERT INTO draft VALUES (1)")

    assert query(other, "SELECT max(n) FROM saved") == [(2,)]


def test_any_known_count_can_be_read(other: Connection) -> None:
    other.execute("CREATE TEMP VIEW shown AS SELECT changes()")
    other.execute(
        "INSERT INTO plain (x) SELECT value FROM json_each(?)", [str([0] * _UNKNOWN_CHANGES)]
    )

    assert query(other, "SELECT * FROM shown") == [(_UNKNOWN_CHANGES,)]


def test_changes_can_be_read_while_the_rowid_is_unknown(other: Connection) -> None:
    other.execute("CREATE TEMP TABLE draft AS SELECT 1 AS n")
    other.execute(WRITES_UNKNOWN_ROWS)
    other.execute("UPDATE draft SET n = 2")

    assert query(other, "SELECT changes() FROM draft") == [(1,)]
