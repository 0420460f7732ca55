"""Cursor features that libraries rely on: type codes, `lastrowid` and `text_factory`."""

import sqlite3 as standard
import sys
from contextlib import closing
from operator import methodcaller
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import dbapi2, sqlite3
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare

pytestmark = pytest.mark.main

TEXTS = ["René".encode("latin-1"), b"a\0b", "\ufffd é".encode(), b"\xed\xa0\x80", b"\0\xff", b""]


def test_type_codes_are_none(compare: Compare) -> None:
    compare(lambda connection: connection.execute("SELECT * FROM sale").description)


def test_a_declared_type_is_not_a_str(server: RunningServer) -> None:
    # If a type code is a str, polars converts the column to that type.
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (day DATE)")
        [(_, code, *_)] = connection.execute("SELECT day FROM t").description or ()
    assert not isinstance(code, str)
    assert code == "date" == str(code)
    assert code == pyrqlite.DATETIME


@pytest.mark.parametrize("isolation_level", [None, ""])
def test_lastrowid_is_tracked_per_connection(compare: Compare, isolation_level: str | None) -> None:
    def rowids(connection: Any) -> list[int | None]:
        connection.isolation_level = isolation_level
        cursor = connection.cursor()
        found = [cursor.lastrowid]
        for sql in (
            "INSERT INTO log VALUES (1)",
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a)",
            "INSERT INTO t VALUES (7, 0)",
            "UPDATE t SET a = 1",
            "SELECT 1",
            "INSERT OR IGNORE INTO t VALUES (7, 0)",
            "INSERT INTO log VALUES (2)",
            "INSERT INTO t VALUES (7, 0) ON CONFLICT DO UPDATE SET a = 2",
            "INSERT INTO sale (customer, number) VALUES ('9d', 1)",
            "INSERT INTO t VALUES (8, 0) RETURNING id",
        ):
            found += [cursor.execute(sql).lastrowid, connection.execute("SELECT 1").lastrowid]
        found.append(cursor.executemany("INSERT INTO t VALUES (?, 0)", [(20,), (21,)]).lastrowid)
        with pytest.raises(standard.IntegrityError):
            cursor.execute("INSERT INTO t VALUES (7, 0)")
        found += [cursor.lastrowid, cursor.execute("DROP TABLE t").lastrowid]
        connection.commit()
        return [*found, cursor.executescript("INSERT INTO log VALUES (3)").lastrowid]

    compare(rowids)


def test_lastrowid_is_0_before_the_first_insert(server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE t (a)")
        assert connection.execute("DELETE FROM t").lastrowid == 0


@pytest.mark.parametrize("isolation_level", [None, ""])
@pytest.mark.parametrize("factory", [bytes, lambda data: data.decode("latin-1")])
def test_text_factory_gets_the_bytes(
    compare: Compare, isolation_level: str | None, factory: Any
) -> None:
    def texts(connection: Any) -> list[Any]:
        connection.isolation_level, connection.text_factory = isolation_level, factory
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, n DEFAULT x'ff')")
        connection.executemany("INSERT INTO t VALUES (?, CAST(? AS TEXT), 0)", enumerate(TEXTS))
        found = []
        for sql in (
            "SELECT * FROM t",
            "COMMIT",
            "BEGIN",
            "SELECT * FROM t WHERE id = 0",
            "SELECT * FROM t",
            "UPDATE t SET n = 1 WHERE id = 0",
            "SELECT * FROM t WHERE id = 0",
            "UPDATE t SET n = 2 WHERE id < 2 RETURNING a",
            "SELECT a || 'x', max(a) FROM t GROUP BY id",
            "COMMIT",
            "INSERT INTO t VALUES (9, CAST(x'e9' AS TEXT), x'e9') RETURNING *",
            "SELECT * FROM t",
        ):
            if sql == "COMMIT":
                connection.commit()
            else:
                found.append(connection.execute(sql).fetchall())
        connection.commit()
        return found

    assert isinstance(compare(texts), list)


def test_invalid_utf8_needs_a_text_factory(connection: sqlite3.Connection) -> None:
    query = "SELECT CAST(x'e9' AS TEXT)"
    with pytest.raises(standard.OperationalError, match="Could not decode to UTF-8"):
        connection.execute(query).fetchall()
    connection.text_factory = bytes
    cursor = connection.execute(query)
    connection.text_factory = str
    with pytest.raises(standard.OperationalError, match="Could not decode to UTF-8"):
        cursor.fetchall()


def test_text_factory_with_converters_streams_and_conflicts(server: RunningServer) -> None:
    pyrqlite.register_converter("latin", lambda data: data.decode("latin-1"))
    with (
        closing(pyrqlite.connect(server.url, detect_types=pyrqlite.PARSE_DECLTYPES)) as connection,
        closing(pyrqlite.connect(server.url, autocommit=True)) as other,
    ):
        other.execute("CREATE TABLE t (a TEXT PRIMARY KEY, b LATIN, n)")
        rows = [[text] for text in TEXTS]
        other.executemany("INSERT INTO t VALUES (CAST(?1 AS TEXT), CAST(?1 AS TEXT), 0)", rows)
        connection.text_factory = bytes
        query = "SELECT a, b FROM t ORDER BY a"
        expected = [(text, text.decode("latin-1")) for text in sorted(TEXTS)]
        try:
            assert connection.execute(query).fetchone() == expected[0]
            assert list(connection.cursor().stream(query, size=1)) == expected
        finally:
            del pyrqlite.converters["LATIN"]
        other.execute("UPDATE t SET n = 1")  # the commit must revalidate the reads
        connection.execute("INSERT INTO t VALUES ('new', '', 0)")
        connection.commit()


@pytest.mark.parametrize("module", [pyrqlite, sqlite3, dbapi2])
def test_a_connection_names_its_module(module: Any) -> None:
    # DBUtils finds `threadsafety` and the errors in this way.
    with closing(module.connect(":memory:")) as connection:
        assert sys.modules[connection.__module__] is module


def test_fetch_without_a_result_set_has_the_conventional_message() -> None:
    # JupySQL fetches after every statement, and ignores only this error.
    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        cursor = connection.execute("CREATE TABLE t (a)")
        with pytest.raises(pyrqlite.ProgrammingError, match="no results to fetch"):
            cursor.fetchmany(2)


@pytest.mark.parametrize("sql", ["SELECT 1", "SELECT 1 WHERE 0", "PRAGMA user_version"])
def test_rowcount_after_a_query(server: RunningServer, sql: str) -> None:
    with closing(pyrqlite.sqlite3.connect(server.url)) as connection:
        cursor = connection.execute(sql)
        cursor.fetchall()

        assert cursor.rowcount == -1


def test_a_final_comment_is_part_of_a_columns_name(compare: Compare) -> None:
    for sql in (
        'SELECT 1 + 1 -- "two"\n',
        "SELECT 1, true /* yes */ ; -- done",
        "SELECT 1; -- done",
        "SELECT 1 AS one -- named",
        "SELECT what FROM log -- all",
        "INSERT INTO log VALUES (1) RETURNING what + 1 /* next */",
        "DELETE FROM log RETURNING what -- gone",
        "CREATE TABLE one AS SELECT 1 -- kept",
        "SELECT * FROM one",
    ):
        compare(methodcaller("execute", sql))
