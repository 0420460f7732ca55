"""Backward compatibility with the documented pyrqlite 2.x API."""

import datetime
import json
import sqlite3
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from pyrqlite import dbapi2
from tests.integration.version_2 import calls
from tests.support.rqlited import RqlitedNode
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main

CALLS = Path(calls.__file__)
RECORDED = json.loads(CALLS.with_name("recorded.json").read_text())
# Results that differ from pyrqlite 2.2.3. docs/upgrade-from-2.md explains them.
DIFFERENCES = json.loads(CALLS.with_name("differences.json").read_text())


def address(server: RunningServer) -> dict[str, Any]:
    parts = urlsplit(server.url)
    return {"host": parts.hostname, "port": parts.port}


@pytest.fixture
def connection(server: RunningServer) -> Iterator[Any]:
    made = dbapi2.connect(**address(server))
    yield made
    made.close()


def test_calls_have_the_results_of_version_2(server: RunningServer) -> None:
    assert len(RECORDED) == len(calls.CALLS)
    assert calls.results(**address(server)) == RECORDED | DIFFERENCES
    assert not RECORDED.items() & DIFFERENCES.items()


@pytest.mark.slow
@pytest.mark.rqlited
@pytest.mark.before(10, 11, 2, reason="newer servers deny version 2's PRAGMA")
def test_version_2_has_the_recorded_results(
    rqlited_factory: Callable[[], RqlitedNode], tmp_path: Path
) -> None:
    node = rqlited_factory()  # a private server, because version 2's PRAGMA persists
    python = [str(tmp_path / "bin" / "python"), "-I"]
    subprocess.run([sys.executable, "-m", "venv", tmp_path], check=True)
    subprocess.run([*python, "-m", "pip", "install", "pyrqlite==2.2.3"], check=True)
    where = urlsplit(node.url).netloc.split(":")
    assert json.loads(subprocess.check_output([*python, CALLS, *where])) == RECORDED


def test_foreign_keys_can_be_turned_on_without_the_flag() -> None:
    connection = dbapi2.connect(":memory:", embedded={"fk": False})
    connection.execute("PRAGMA foreign_keys=ON;")
    assert connection.execute("PRAGMA foreign_keys").fetchone() == (1,)
    connection.close()


def test_closed_memory_database_is_not_reopened() -> None:
    connection = dbapi2.connect(":memory:")
    connection.close()
    with pytest.raises(dbapi2.ProgrammingError, match="closed"):
        connection.execute("SELECT 1")


def test_several_statements_do_not_commit_a_transaction(connection: Any) -> None:
    connection.execute("CREATE TABLE t (a)")
    connection.execute("BEGIN")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(dbapi2.ProgrammingError):
        connection.execute("INSERT INTO t VALUES (2); INSERT INTO t VALUES (3)")
    connection.rollback()
    assert connection.execute("SELECT * FROM t").fetchall() == []


def test_example_of_the_readme(server: RunningServer) -> None:
    connection = dbapi2.connect(**address(server))
    try:
        with connection.cursor() as cursor:
            cursor.execute("CREATE TABLE foo (id integer not null primary key, name text)")
            cursor.executemany(
                "INSERT INTO foo(name) VALUES(?)", seq_of_parameters=(("a",), ("b",))
            )
        with connection.cursor() as cursor:
            cursor.execute("SELECT `id`, `name` FROM `foo` WHERE `name`=?", ("a",))
            result = cursor.fetchone()
            assert (result["id"], result["name"]) == (1, "a")
            cursor.execute("SELECT `id`, `name` FROM `foo` WHERE `name`=:name", {"name": "b"})
            result = cursor.fetchone()
            assert dict(result.items()) == {"id": 2, "name": "b"}
    finally:
        connection.close()


def test_rows_are_tuples_with_names(connection: Any) -> None:
    row = connection.execute("SELECT 1 AS a, 'x' AS b, 2 AS a").fetchone()
    assert row == (1, "x", 2)
    assert (row["a"], row["b"], row[2], row[0:2]) == (1, "x", 2, (1, "x"))
    assert list(row.keys()) == ["a", "b", "a"]
    assert list(row.values()) == [1, "x", 2]
    assert list(row.items()) == [("a", 1), ("b", "x"), ("a", 2)]
    assert (len(row), list(row), "x" in row) == (3, [1, "x", 2], True)
    assert isinstance(row, tuple)


@pytest.mark.parametrize("scheme", ["http"])
def test_arguments(server: RunningServer, scheme: str) -> None:
    where = address(server)
    for made in (
        dbapi2.connect(scheme=scheme, user="u", password="p", timeout=10, max_redirects=5, **where),
        dbapi2.connect(scheme, where["host"], where["port"]),
        dbapi2.connect(scheme, where["host"], where["port"], None, "u", "p"),
        dbapi2.connect(
            ssl_context=None, detect_types=0, max_redirects=dbapi2.UNLIMITED_REDIRECTS, **where
        ),
        dbapi2.connect(timeout=None, user=None, password=None, **where),
    ):
        assert made.execute("SELECT 1").fetchone() == (1,)
        made.close()


def test_memory() -> None:
    first, second = dbapi2.connect(scheme=":memory:"), dbapi2.connect(scheme=":memory:")
    first.execute("CREATE TABLE only_here (a)")
    assert first.execute("SELECT count(*) FROM only_here").fetchone() == (0,)
    with pytest.raises(dbapi2.Error):
        second.execute("SELECT * FROM only_here")
    first.close()
    second.close()


@pytest.mark.parametrize(
    "write",
    [
        lambda cursor: cursor.execute("INSERT INTO t VALUES (1)"),
        lambda cursor: cursor.execute("INSERT INTO t VALUES (1)", queue=True, wait=True),
        lambda cursor: cursor.execute("DELETE FROM t; INSERT INTO t VALUES (1)"),
        lambda cursor: cursor.execute("CREATE INDEX IF NOT EXISTS by_a ON t (a)"),
        lambda cursor: cursor.executemany("INSERT INTO t VALUES (?)", [(1,)]),
    ],
    ids=["execute", "queue", "script", "ddl", "executemany"],
)
def test_rollback_warns_once_about_applied_writes(
    connection: Any, write: Callable[[Any], object]
) -> None:
    connection.execute("CREATE TABLE t (a)")
    connection.commit()
    with warnings.catch_warnings(record=True, action="always") as caught:
        for _ in range(2):
            write(connection.cursor())
            connection.rollback()
    [warning] = caught
    assert "cannot undo" in str(warning.message)
    assert warning.filename == __file__


@pytest.mark.filterwarnings("error")
def test_rollback_is_silent_if_no_write_was_applied(connection: Any) -> None:
    connection.execute("CREATE TABLE t (a NOT NULL)")
    connection.commit()
    with pytest.raises(dbapi2.IntegrityError):
        connection.execute("INSERT INTO t VALUES (NULL)")
    connection.execute("BEGIN")
    connection.execute("INSERT INTO t VALUES (1)")
    connection.rollback()
    assert connection.execute("SELECT * FROM t").fetchall() == []
    connection.rollback()


def test_each_statement_is_autocommitted(server: RunningServer, connection: Any) -> None:
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.warns(UserWarning, match="cannot undo"):
        connection.rollback()
    with connection.cursor() as cursor:
        cursor.executemany("INSERT INTO t VALUES (?)", [(2,), (3,)])
    connection.rollback()
    connection.commit()
    other = dbapi2.connect(**address(server))
    assert other.execute("SELECT count(*) FROM t").fetchone() == (3,)
    other.close()


def test_queue_wait_consistency(connection: Any) -> None:
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE t (a)")
    cursor.execute("INSERT INTO t VALUES (?)", (1,), queue=True, wait=True)
    cursor.executemany("INSERT INTO t VALUES (?)", [(2,), (3,)], queue=True, wait=True)
    for level in ("none", "weak", "strong"):
        cursor.execute("SELECT count(*) FROM t", consistency=level)
        assert cursor.fetchone()[0] == 3
    cursor.execute("INSERT INTO t VALUES (4)", None, True, True)
    assert connection.execute("SELECT max(a) FROM t").fetchone()[0] == 4


def test_wait_without_queue_has_no_effect(connection: Any) -> None:
    connection.execute("CREATE TABLE t (a)", wait=True)
    connection.execute("INSERT INTO t VALUES (1)", queue=False, wait=True)
    assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_converters(server: RunningServer) -> None:
    made = dbapi2.connect(
        detect_types=dbapi2.PARSE_DECLTYPES | dbapi2.PARSE_COLNAMES, **address(server)
    )
    before = dict(dbapi2.converters)
    dbapi2.register_converter("point", lambda data: tuple(map(int, data.split(b";"))))
    try:
        made.execute("CREATE TABLE t (p point, d date, ts timestamp)")
        moment = datetime.datetime(2024, 1, 2, 3, 4, 5, 600)
        made.execute("INSERT INTO t VALUES (?, ?, ?)", ("1;2", moment.date(), moment))
        assert made.execute("SELECT * FROM t").fetchone() == ((1, 2), moment.date(), moment)
        cursor = made.execute("SELECT '5;6' AS \"x [point]\"")
        assert cursor.fetchone() == ((5, 6),)
        assert [column[0] for column in cursor.description or ()] == ["x"]
    finally:
        dbapi2.converters.clear()
        dbapi2.converters.update(before)
        made.close()


def test_adapters(connection: Any) -> None:
    class Point:
        def __init__(self, x: int, y: int) -> None:
            self.x, self.y = x, y

    dbapi2.register_adapter(Point, lambda point: f"{point.x};{point.y}")
    assert connection.execute("SELECT ?", (Point(3, 4),)).fetchone() == ("3;4",)


def test_errors_subclass_the_sqlite3_exceptions(connection: Any) -> None:
    with pytest.raises(sqlite3.Error):
        connection.execute("NONSENSE")
    connection.execute("CREATE TABLE t (a UNIQUE)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.IntegrityError):
        connection.execute("INSERT INTO t VALUES (1)")
    assert connection.Error is dbapi2.Error


def test_values_that_2x_wrote_into_the_sql(connection: Any) -> None:
    """Version 2 interpolated parameters into the SQL, and did not always quote them correctly."""
    connection.execute("CREATE TABLE t (a, b)")
    nasty = {"x": "see :y", "y": "'); DROP TABLE t; --"}
    connection.execute("INSERT INTO t VALUES (:x, :y)", nasty)
    connection.execute("INSERT INTO t VALUES ('why?', ?)", ("it's",))
    assert connection.execute("SELECT * FROM t").fetchall() == [
        tuple(nasty.values()),
        ("why?", "it's"),
    ]


def test_other_methods(connection: Any) -> None:
    connection.ping()
    connection.ping(reconnect=True)
    connection.ping(False)
    cursor = connection.cursor()
    assert cursor.connection is connection
    cursor.execute("SELECT 1 UNION SELECT 2")
    assert [tuple(row) for row in cursor] == [(1,), (2,)]
    assert cursor.rowcount == 2
    assert cursor.messages == connection.messages == []
    assert connection.cursor(dbapi2.Cursor).execute("SELECT 5").fetchone()[0] == 5


@pytest.mark.parametrize("text", ["2024-01-02 03:04:05.123456789", "2024-W05", "2024-01-02/03"])
def test_a_datetime_keeps_its_meaning(server: RunningServer, text: str) -> None:
    connection = dbapi2.connect(**address(server))
    connection.execute("CREATE TABLE events (at DATETIME)")
    connection.execute("INSERT INTO events VALUES (?)", (text,))
    assert connection.execute("SELECT at FROM events").fetchall() == [(text,)]
    connection.close()


def test_invalid_port_is_not_included_in_the_error() -> None:
    with pytest.raises(dbapi2.InterfaceError, match=r"^port must be a number from 1 to 65535$"):
        dbapi2.connect(host="bob", port="secret@db")
