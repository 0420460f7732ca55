"""The classes, registries and catalog contents that `sqlite3` applications expect."""

import sqlite3 as standard
from contextlib import closing
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest

from pyrqlite import sqlite3
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import Compare


def test_objects_are_instances_of_the_standard_classes(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        connection.row_factory = standard.Row
        cursor = connection.execute('SELECT id, 1 AS "a ""b" FROM customer ORDER BY id')
        row = cursor.fetchone()
        classes = standard.Connection, standard.Cursor, standard.Row
        return list(map(isinstance, (connection, cursor, row), classes)), dict(row), row["ID"]

    assert compare(run)[0] == [True] * 3


def test_a_row_factory_can_construct_sqlite3_row(compare: Compare) -> None:
    def run(connection: Any) -> Any:
        connection.row_factory = lambda cursor, values: dict(standard.Row(cursor, values))
        cursor = connection.cursor()
        return [cursor.execute(sql).fetchall() for sql in ("SELECT 1 a", "SELECT 2 b, 3 c")]

    compare(run)


def test_base_class_methods_cannot_run_statements(connection: sqlite3.Connection) -> None:
    with pytest.raises(standard.ProgrammingError):
        standard.Connection.commit(connection)
    for sql in ("CREATE TABLE lost (a)", "SELECT name FROM sqlite_master", "BEGIN"):
        with pytest.raises(standard.DatabaseError, match="not authorized"):
            standard.Cursor.execute(connection.cursor(), sql)


def test_subclass_whose_fetchmany_returns_an_iterator(connection: sqlite3.Connection) -> None:
    class Lazy(sqlite3.Cursor):
        def fetchmany(self, size: Any = 1) -> Any:
            return iter(super().fetchmany(size))

    cursor = connection.cursor(Lazy)
    cursor.execute("SELECT 1")
    assert cursor.fetchone() == (1,)
    assert cursor.fetchone() is None


def test_subclasses_of_the_standard_classes(server: RunningServer) -> None:
    class Percent(standard.Cursor):
        def execute(self, sql: str, parameters: Any = (), /) -> Any:
            return super().execute(self._execute(sql), parameters)

        def _execute(self, sql: str) -> str:  # the driver has a method of this name too
            return sql.replace("%s", "?")

    class Own(standard.Connection):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            self._session = self.options = "mine"
            self.row_factory = standard.Row

        def cursor(self, factory: Any = Percent) -> Any:
            return super().cursor(factory)

    with closing(sqlite3.connect(server.url, factory=Own)) as own, own as entered:
        cursor = own.cursor()
        assert (entered, cursor.connection) == (own, own)
        assert isinstance(own, Own)
        assert isinstance(cursor.execute("CREATE TABLE t (a)"), Percent)
        assert cursor.execute("INSERT INTO t VALUES (%s)", (5,)).lastrowid == 1
        assert [row["a"] for row in cursor.execute("SELECT a FROM t")] == [5]
    with closing(sqlite3.connect(server.url)) as plain:
        assert plain.cursor(Percent).execute("SELECT a + %s FROM t", (1,)).fetchall() == [(6,)]


def test_the_registries_of_the_standard_module(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    adapters: Any = standard.adapters
    monkeypatch.setitem(adapters, (Fraction, standard.PrepareProtocol), str)
    monkeypatch.setitem(adapters, (Decimal, standard.PrepareProtocol), lambda d: int(d * 100))
    monkeypatch.setitem(standard.converters, "FRACTION", lambda data: Fraction(data.decode()))
    detect = standard.PARSE_DECLTYPES | standard.PARSE_COLNAMES
    with closing(sqlite3.connect(server.url, detect_types=detect)) as connection, connection:
        connection.execute("CREATE TABLE t (a fraction, b)")
        connection.execute("INSERT INTO t VALUES (?, ?)", (Fraction(1, 3), Decimal("1.5")))
        connection.executemany("INSERT INTO t VALUES (:a, :b)", [{"a": "", "b": Fraction(2, 7)}])
        assert connection.execute('SELECT a, b AS "b [fraction]" FROM t').fetchall() == [
            (Fraction(1, 3), Fraction(150)),
            (None, Fraction(2, 7)),
        ]
    assert sqlite3.register_converter is standard.register_converter


def test_a_string_is_a_sequence_of_parameters(compare: Compare) -> None:
    assert compare(lambda connection: connection.execute("SELECT ?", "5")) == (["?"], [("5",)])
    compare(lambda connection: connection.execute("SELECT ?, ?", b"ab"))
    compare(lambda connection: connection.execute("SELECT 1", ""))
    compare(lambda connection: connection.executemany("INSERT INTO log VALUES (?)", "xyz").rowcount)
    assert compare(lambda connection: connection.execute("SELECT ?", "55"))[0] == "ProgrammingError"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT type, name, tbl_name FROM sqlite_master ORDER BY rowid",
        "SELECT name FROM main.sqlite_schema s WHERE type = 'table' OR type = 'trigger' ORDER BY 1",
        "SELECT (SELECT count(*) FROM sqlite_master), (SELECT min(name) FROM sqlite_master WHERE 1)",
        "SELECT name FROM pragma_table_list() WHERE schema = 'main' ORDER BY name",
        "SELECT m.name, t.name FROM sqlite_master m LEFT JOIN sqlite_master t "
        "ON t.tbl_name = m.name AND t.type = 'trigger' ORDER BY 1",
        "SELECT w.name, m.name FROM (SELECT 'log' AS name UNION SELECT '_pyrqlite_versions') w "
        "LEFT JOIN (sqlite_master m JOIN (SELECT 1)) ON m.name = w.name ORDER BY 1",
        "SELECT m.name FROM (SELECT 1) JOIN (sqlite_master m JOIN (SELECT 1)) ON 1 ORDER BY 1",
        "SELECT m.name, count(*) FROM sqlite_master m, pragma_table_info(m.name) GROUP BY 1",
        "PRAGMA table_list(log)",
    ],
)
def test_the_objects_of_the_driver_are_not_listed(
    compare: Compare, connection: sqlite3.Connection, sql: str
) -> None:
    connection.admin.track("log")
    compare(lambda database: database.execute(sql))


@pytest.mark.parametrize(
    ("sql", "table"),
    [
        ("CREATE TABLE t AS SELECT name FROM sqlite_master", "t"),
        ("INSERT INTO empty SELECT tbl FROM sqlite_stat1 ORDER BY 1", "empty"),
    ],
)
def test_copying_the_catalog_omits_driver_objects(
    connection: sqlite3.Connection, sql: str, table: str
) -> None:
    connection.execute("ANALYZE")
    connection.execute(sql)
    names = {name for [name] in connection.execute(f"SELECT * FROM {table}")}
    assert "log" in names
    assert "_pyrqlite" not in repr(names)


def test_the_pragma_lists_no_table_of_the_driver(compare: Compare) -> None:
    compare(lambda connection: sorted(connection.execute("PRAGMA main.table_list")))
