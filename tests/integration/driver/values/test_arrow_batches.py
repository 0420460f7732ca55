"""A stream's Arrow batches add up to the same table as an ordinary read."""

import asyncio
from typing import Any

import pytest

from pyrqlite import DataError, aio
from tests.support.clients import Connect

pa = pytest.importorskip("pyarrow")
TABLE = """
CREATE TABLE t (id INTEGER PRIMARY KEY, price DECIMAL, sold DATETIME, note TEXT, odd INT);
INSERT INTO t VALUES (1, 1, NULL, NULL, 1), (2, 2, NULL, NULL, 2), (3, 2.5, '2020-01-01', 'a', 0.5);
"""


@pytest.mark.parametrize(
    "rest", ["id, note FROM t", "price, sold, NULL FROM t", "* FROM t WHERE 0"]
)
def test_types_that_only_later_rows_show(connect_autocommit: Connect, rest: str) -> None:
    cursor, query = connect_autocommit(":memory:").executescript(TABLE), f"SELECT {rest}"
    assert pa.table(cursor.stream(query, size=2)) == pa.table(cursor.execute(query))


def test_no_value_is_rounded_to_fit(connect_autocommit: Connect) -> None:
    rows = connect_autocommit(":memory:").executescript(TABLE).stream("SELECT odd FROM t", size=2)
    with pytest.raises(DataError, match="odd"):
        list(rows.arrow_batches())
    assert list(rows) == [(0.5,)]


def test_duckdb_gets_the_remaining_rows(connect_autocommit: Connect) -> None:
    duckdb = pytest.importorskip("duckdb")
    remaining = (
        connect_autocommit(":memory:").executescript(TABLE).stream("SELECT id FROM t", size=2)
    )
    next(remaining)
    assert duckdb.sql("SELECT * FROM remaining").fetchall() == [(2,), (3,)]


def test_asyncio() -> None:
    async def read() -> list[Any]:
        connection = await aio.connect(":memory:", autocommit=True)
        rows = (await connection.executescript(TABLE)).stream("SELECT id FROM t", size=2)
        batches = [batch["id"].to_pylist() async for batch in rows.arrow_batches()]
        await connection.close()
        return batches

    assert asyncio.run(read()) == [[1, 2], [3]]
