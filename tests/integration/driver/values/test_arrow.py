"""Exporting results as Arrow tables with pyarrow and nanoarrow."""

import sys
from typing import Any

import pytest

import pyrqlite
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer


@pytest.fixture(params=["pyarrow", "nanoarrow"])
def package(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run the test with only one Arrow package available at a time."""
    name: str = request.param
    pytest.importorskip(name)
    if name == "nanoarrow":
        monkeypatch.setitem(sys.modules, "pyarrow", None)
    return name


def test_polars(server: RunningServer, io_mode: IOMode, package: str) -> None:
    polars = pytest.importorskip("polars")
    connection = io_mode.connect(server.url, autocommit=True)
    connection.execute("CREATE TABLE t (i INTEGER, r REAL, s TEXT, b BLOB, n TEXT, x)")
    empty = polars.DataFrame(async_cursor(connection.execute("SELECT * FROM t")))
    connection.execute("INSERT INTO t VALUES (1, 2, 'é', x'00ff', NULL, 1)")
    connection.execute("INSERT INTO t VALUES (-9007199254740993, 0.5, NULL, NULL, NULL, 2.5)")
    cursor = connection.execute("SELECT *, 'twin' AS y FROM t")
    table = polars.DataFrame(async_cursor(cursor))
    assert len(cursor.fetchall()) == 2
    connection.close()
    assert table.rows() == [
        (1, 2.0, "é", b"\x00\xff", None, 1.0, "twin"),
        (-9007199254740993, 0.5, None, None, None, 2.5, "twin"),
    ]
    assert empty.schema == {
        **{name: table.schema[name] for name in ("i", "r", "s", "b", "n")},
        "x": polars.Null,
    }


def test_only_remaining_rows_are_exported(package: str) -> None:
    polars = pytest.importorskip("polars")
    with pyrqlite.connect(":memory:", row_factory=pyrqlite.dict_row) as connection:
        cursor = connection.execute("VALUES (1), (2), (3)")
        cursor.fetchone()
        assert polars.DataFrame(cursor).rows() == [(2,), (3,)]


def test_duckdb(package: str) -> None:
    duckdb = pytest.importorskip("duckdb")
    with pyrqlite.connect(":memory:") as connection:
        stars = connection.execute("SELECT 'Vega' AS name")
        assert duckdb.sql("SELECT upper(name) FROM stars").fetchall() == [("VEGA",)]
        assert stars.fetchall() == [("Vega",)]


def test_pandas() -> None:
    pandas = pytest.importorskip("pandas", minversion="3")
    pytest.importorskip("pyarrow", reason="pandas needs it to read Arrow tables")
    with pyrqlite.connect(":memory:") as connection:
        cursor = connection.execute("SELECT 'Vega' AS name, 0.03 AS magnitude")
        frame = pandas.DataFrame.from_arrow(cursor)
    assert frame.to_dict("records") == [{"name": "Vega", "magnitude": 0.03}]


def test_mixed_types(package: str) -> None:
    with pyrqlite.connect(":memory:") as connection:
        cursor = connection.execute("SELECT 1 AS a UNION ALL SELECT 'x'")
        with pytest.raises(pyrqlite.DataError, match=r"'a'.*int and str.*CAST"):
            cursor.__arrow_c_stream__()
        assert len(cursor.fetchall()) == 2


def test_integer_is_not_rounded() -> None:
    with pyrqlite.connect(":memory:") as connection:
        cursor = connection.execute("VALUES (9007199254740993), (0.5)")
        with pytest.raises(pyrqlite.DataError, match="float and int"):
            cursor.__arrow_c_stream__()


def test_without_a_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    monkeypatch.setitem(sys.modules, "nanoarrow", None)
    with (
        pyrqlite.connect(":memory:") as connection,
        pytest.raises(pyrqlite.NotSupportedError, match="pip install"),
    ):
        connection.execute("SELECT 1").__arrow_c_stream__()


def async_cursor(cursor: Any) -> Any:
    """Return the asyncio cursor behind a blocking proxy."""
    return getattr(cursor, "inner", cursor)


def test_polars_finds_the_dialect() -> None:
    """`scan_database` casts numbers to text, unless a base class is of a module that it knows."""
    assert "sqlite3" in [base.__module__ for base in pyrqlite.Connection.__mro__]
