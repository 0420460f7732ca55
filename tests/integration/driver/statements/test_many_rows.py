"""`executemany` stores what `sqlite3` stores, inside and outside of transactions."""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite.types
from pyrqlite import Connection, NotSupportedError
from tests.support.clients import query
from tests.support.limits import large_batches_above
from tests.support.meter import measure

TABLE = "CREATE TABLE many(id INTEGER PRIMARY KEY, v, at DEFAULT CURRENT_TIMESTAMP)"
INSERT = "INSERT INTO many(v) VALUES (?)"
STORED = "SELECT v, typeof(v) FROM many ORDER BY id"


def reused_dict() -> Iterator[Any]:
    row = {}
    for number in range(3):
        row["v"] = number
        yield row


def reused_list() -> Iterator[Any]:
    row = [0]
    for number in range(3):
        row[0] = number
        yield row


def reused_buffer() -> Iterator[Any]:
    buffer = bytearray(1)
    for number in range(3):
        buffer[0] = number
        yield (buffer,)


CALLS: list[tuple[str, Callable[[], Iterable[Any]]]] = [
    ("INSERT INTO many(v) VALUES (:v)", reused_dict),
    (INSERT, reused_list),
    (INSERT, reused_buffer),
    (INSERT, lambda: [(1,), (2.0,), (3,)]),
    ("INSERT INTO many(id, v) VALUES (?, ?)", lambda: [(None, 1), (None, 2.0)]),
    ("INSERT INTO many(v) VALUES (?) RETURNING v + ?", lambda: [(1, 2), (3, 4)]),
    ("INSERT INTO many(id, v) VALUES (?, ?)", lambda: [(7000, 1), (9000, 2.0)]),
    ("UPDATE many SET v = 'was ' || v WHERE v = :v", reused_dict),
]


@pytest.fixture(params=["one", "other"], ids=["transaction", "autocommit"])
def writer(request: pytest.FixtureRequest, client: Connection, other: Connection) -> Connection:
    other.execute(TABLE)
    return client if request.param == "one" else other


def test_reused_parameter_objects_are_copied_per_row(writer: Connection) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.execute(TABLE)
        for sql, rows in CALLS:
            for row in rows():  # in some Pythons, executemany fails with RETURNING
                oracle.execute(sql, row).fetchall()
            writer.executemany(sql, rows())
            writer.commit()
            assert query(writer, STORED) == oracle.execute(STORED).fetchall(), sql


def test_a_value_is_adapted_once(writer: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(pyrqlite.types.adapters, float, lambda value: value * 2)
    pyrqlite.types.NATIVE_TYPES.remove(float)
    try:
        writer.execute(INSERT, (1.0,))
        writer.executemany(INSERT, [(2.0,), (3.0,)])
    finally:
        pyrqlite.types.NATIVE_TYPES.add(float)
    assert query(writer, STORED) == [(2.0, "real"), (4.0, "real"), (6.0, "real")]


def test_null_keys_avoid_reserved_ones(client: Connection, other: Connection) -> None:
    other.execute(TABLE)
    client.execute(INSERT, ("reserved",))
    other.executemany("INSERT INTO many(id, v) VALUES (?, ?)", [(None, "a"), (None, "b")])
    client.commit()
    assert query(other, "SELECT v FROM many ORDER BY id") == [("reserved",), ("a",), ("b",)]


def test_queued_rows_are_not_part_of_a_transaction(client: Connection, other: Connection) -> None:
    other.execute(TABLE)
    with pytest.raises(NotSupportedError, match="queued"):
        client.executemany(INSERT, [(1,), (2,)], queue=True, wait=True)
    client.commit()
    other.executemany(INSERT, [(3,), (4,)], queue=True, wait=True)
    assert query(other, STORED) == [(3, "integer"), (4, "integer")]


def test_pipelined_batch_is_not_sliced(client: Connection) -> None:
    client.executemany("INSERT INTO t (id) VALUES (?)", [[1], [2], [3]])
    client.commit()

    # A large value makes dry runs costly, so that a batch would otherwise use the sandbox.
    client.execute("INSERT INTO plain VALUES (?, 0)", ["x" * 2000])
    update = "UPDATE t SET a = 1 WHERE id = ?"
    with large_batches_above(2), client.pipeline():
        assert measure(lambda: client.executemany(update, [[1], [2], [3]])).requests == []
    assert query(client, "SELECT sum(a) FROM t") == [(3,)]
