"""A parameter of a type that the driver does not know uses its `sqlite3` adapter."""

import array
import sqlite3
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import pyrqlite.dbapi2
import pyrqlite.sqlite3
from tests.support.io_modes import IOMode
from tests.support.replica_sites import Site

ONE, TWO, THREE, FOUR = np.arange(1, 5, dtype=np.int64)

SQLITE3_ADAPTERS: dict[Any, Any] = sqlite3.adapters


@pytest.fixture(autouse=True)
def _numpy_adapter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SQLITE3_ADAPTERS, (np.int64, sqlite3.PrepareProtocol), int)


def write_and_read(connection: Any) -> list[Any]:
    """Bind NumPy integers in every way, and return the results of the queries."""
    connection.execute("INSERT INTO stock VALUES (?, ?)", (ONE, ONE))
    connection.executemany("INSERT INTO stock VALUES (?, ?)", [(TWO, TWO)])
    connection.executemany("INSERT INTO stock VALUES (?, ?)", iter([(THREE, THREE)]))
    connection.execute("INSERT INTO stock VALUES (:n, twice(:n))", {"n": FOUR})

    queries = [
        ("SELECT id, n FROM stock WHERE n >= ? ORDER BY id", [ONE]),
        ("SELECT n FROM stock WHERE id = ?", [TWO]),
        ("SELECT n FROM stock WHERE id IN (?, ?, ?) ORDER BY id", [ONE, TWO, THREE]),
        ("SELECT twice(n), twice(?) FROM stock WHERE id = ?", [ONE, THREE]),
        ("SELECT typeof(numpy_result())", []),  # `sqlite3` adapts only parameters
    ]
    return [connection.execute(*query).fetchall() for query in queries]


def set_up(connection: Any) -> None:
    connection.create_function("twice", 1, lambda value: value * 2)
    connection.create_function("numpy_result", 0, lambda: ONE)
    connection.execute("CREATE TABLE stock (id INTEGER PRIMARY KEY, n)")


@pytest.mark.parametrize("in_transaction", [False, True])
def test_numpy_integers(url: str, io_mode: IOMode, in_transaction: bool) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        set_up(oracle)
        expected = write_and_read(oracle)

    with closing(io_mode.connect(url, autocommit=True)) as connection:
        set_up(connection)
        with connection.transaction() if in_transaction else nullcontext():
            assert write_and_read(connection) == expected

        assert connection.execute("SELECT * FROM stock ORDER BY id").fetchall() == expected[0]


def test_replica(url: str, tmp_path: Path) -> None:
    with Site(url, tmp_path) as site:
        connection, _ = site.warm()
        query = "SELECT id, ? FROM t WHERE id = ?"
        for _ in range(2):  # a repeated query takes a shorter path
            assert connection.execute(query, (TWO, ONE)).fetchall() == [(1, 2)]


def test_version_2(url: str) -> None:
    host, port = url.removeprefix("http://").split(":")
    with closing(pyrqlite.dbapi2.connect(host=host, port=int(port))) as connection:
        assert tuple(connection.execute("SELECT ?", (TWO,)).fetchone()) == (2,)


def test_result_of_an_adapter_is_not_adapted(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    key = (array.array, sqlite3.PrepareProtocol)
    monkeypatch.setitem(SQLITE3_ADAPTERS, key, lambda value: value[::-1])

    for connection in (
        sqlite3.connect(":memory:"),
        pyrqlite.connect(url),
        pyrqlite.sqlite3.connect(url),
    ):
        with closing(connection):
            assert connection.execute("SELECT ?", [array.array("B", b"ab")]).fetchall() == [
                (b"ba",)
            ]
