"""Values are exact on every version of rqlite, and in every encoding of the database."""

import io
import math
import random
import sqlite3
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from rqlite_embedded import EmbeddedServer
from tests.support.clients import Connect
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main

VALUES = [
    *("2026-01-02", "12:30", "x'6869'", "a\0b", "é\ufffd😀", '["1",512]', b"\xff", b"", None, 2, -(2**63)),
    *(0.0, 1.0, 0.1 + 0.2, 5e-324, -1e-200 / 3, 1e200 / 3, 1.7976931348623157e308, math.inf, -math.inf),
]  # fmt: skip


def compare(connection: Connection, *steps: tuple[str, Any]) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        for sql, values in steps:
            expected = oracle.execute(sql, values).fetchall()
            cursor = connection.execute(sql, values)
            assert repr(cursor.fetchall() if cursor.description else []) == repr(expected), sql


def test_reals_of_every_size(connection: Connection) -> None:
    reals = list(struct.unpack("3000d", random.Random(1).randbytes(24000)))
    for edge in [2.0**n for n in range(-1074, 1024, 7)] + [10.0**n for n in range(-323, 309)]:
        reals += [edge, math.nextafter(edge, 0), -math.nextafter(edge, math.inf)]
    rows = [(real,) for real in reals if math.isfinite(real)]
    connection.execute("CREATE TABLE t (r REAL)")
    connection.executemany("INSERT INTO t VALUES (?)", rows)
    assert connection.execute("SELECT r FROM t").fetchall() == rows
    assert connection.execute("DELETE FROM t RETURNING r").fetchall() == rows


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_declared_types_change_nothing(connection: Connection, begin: str) -> None:
    compare(
        connection,
        ("CREATE TABLE t (id INTEGER PRIMARY KEY, d DATE, t DATETIME, b BOOLEAN, x)", ()),
        (begin, ()),
        *[
            ("INSERT INTO t VALUES (?, ?, ?, ?, ?) RETURNING *", [key, *[value] * 4])
            for key, value in enumerate(VALUES)
        ],
        *[("SELECT d, x FROM t WHERE id = ?", [key]) for key in range(len(VALUES))],
        ("SELECT * FROM t", ()),
        ("SELECT 1.0000000000000002", ()),
    )
    connection.commit()


def test_returning_after_keys_were_reserved(connection: Connection) -> None:
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    sql = "INSERT INTO t(a) VALUES (?) RETURNING *"
    with connection.transaction():
        rows = connection.execute(sql, [0.1]).fetchall()
    rows += connection.execute(sql, [0.2]).fetchall()
    assert connection.execute("SELECT * FROM t").fetchall() == rows


def test_first_read(server: RunningServer, connect_autocommit: Connect) -> None:
    assert connect_autocommit(server.url).execute("SELECT 0.1 + 0.2").fetchall() == [(0.1 + 0.2,)]


def test_returning_of_wide_and_virtual_tables(connection: Connection) -> None:
    row = VALUES * 6
    compare(
        connection,
        (f"CREATE TABLE wide ({','.join(f'c{n}' for n in range(len(row)))})", ()),
        (f"INSERT INTO wide VALUES ({','.join('?' * len(row))}) RETURNING *", row),
        ("CREATE VIRTUAL TABLE words USING fts5(a, b)", ()),
        ("INSERT INTO words VALUES (?, ?) RETURNING *, 9e999", (b"\xff", 1.0)),
    )


def test_commit_sees_the_last_digit_change(
    connection: Connection, server: RunningServer, connect_autocommit: Connect
) -> None:
    connection.executescript("CREATE TABLE t (r); INSERT INTO t VALUES (1.0)")
    connection.execute("BEGIN")
    connection.execute("SELECT r FROM t")
    connection.execute("INSERT INTO t VALUES (2)")
    connect_autocommit(server.url).execute("UPDATE t SET r = ?", [math.nextafter(1, 2)])
    with pytest.raises(SerializationError):
        connection.commit()


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def own_url(request: pytest.FixtureRequest) -> Iterator[str]:
    """A private server, because a database's encoding cannot be changed."""
    if request.param == "rqlited":
        yield request.getfixturevalue("rqlited_factory")().url
    else:
        with EmbeddedServer(None) as server:
            yield server.url


@pytest.mark.parametrize("encoding", ["UTF-16le", "UTF-16be"])
def test_utf16(own_url: str, connect_autocommit: Connect, encoding: str) -> None:
    connection, rows = connect_autocommit(own_url), [(value,) for value in VALUES]
    with closing(sqlite3.connect(":memory:")) as source:
        source.executescript(f"PRAGMA encoding = '{encoding}'; CREATE TABLE t (v, n)")
        connection.admin.load(io.BytesIO(source.serialize()))
    assert connection.execute("PRAGMA encoding").fetchall() == [(encoding,)]
    for row in rows:
        assert connection.execute("INSERT INTO t(v) VALUES (?) RETURNING v", row).fetchone() == row
    connection.executemany("INSERT INTO t(v) VALUES (?)", rows[:11])
    with connection.transaction():
        assert connection.execute("SELECT v FROM t").fetchall() == rows + rows[:11]
        connect_autocommit(own_url).execute(
            "UPDATE t SET v = v"
        )  # the commit must revalidate the reads
        connection.execute("INSERT INTO t(v) VALUES ('b')")
    with connection.transaction():
        connection.execute("CREATE TABLE u (v)")
        connection.execute("INSERT INTO u VALUES ('a')")
        assert connection.execute("DELETE FROM u WHERE length(hex(v)) = 4").rowcount == 1
