"""`executemany` stores exact values, in the order of its rows, however wide they are."""

import itertools
from contextlib import closing

import pytest

import pyrqlite
from tests.support.servers import Server

VALUES = [
    *(None, -(2**63), 2**63 - 1, 0.1, 1.0, 1 / 3, 5e-324, 1.7976931348623157e308),
    *("a\0b", "[1]", "null", '"\\', "größer 😀", b"", b"\0", b"\x0c"),
]


@pytest.mark.every_case
@pytest.mark.parametrize("width", [2, 12])
def test_each_pair_of_values(server: Server, width: int) -> None:
    rows = [pair * (width // 2) for pair in itertools.product(VALUES, repeat=2)]
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute(f"CREATE TABLE t ({', '.join('abcdefghijkl'[:width])})")
        connection.executemany(f"INSERT INTO t VALUES ({', '.join('?' * width)})", rows)
        found = connection.execute("SELECT * FROM t").fetchall()
    assert list(map(repr, found)) == list(map(repr, rows))
