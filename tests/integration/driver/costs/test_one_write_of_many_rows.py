"""A multi-row write costs the client little more than the equivalent `executemany`."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from tests.support.meter import calls_of, measure

SCHEMA = """
CREATE TABLE price (
    id INTEGER PRIMARY KEY, sku TEXT UNIQUE, cents INT CHECK (cents >= 0), made DEFAULT CURRENT_TIMESTAMP
);
CREATE TABLE incoming (sku TEXT PRIMARY KEY, cents INT);
"""
INSERT = "INSERT INTO price (sku, cents) {}"
UPSERT = INSERT + " ON CONFLICT (sku) DO UPDATE SET cents = excluded.cents"
STAGED = "SELECT sku, cents FROM incoming WHERE true ORDER BY sku"
ROWS = [(f"item {n}", n) for n in range(200)]


def fill(connection: Any) -> None:
    connection.executescript(SCHEMA)
    connection.executemany("INSERT INTO incoming VALUES (?, ?)", ROWS)
    connection.executemany(INSERT.format("VALUES (?, 0)"), [row[:1] for row in ROWS[::2]])
    connection.commit()


@pytest.mark.parametrize(
    "sql",
    [
        UPSERT,
        *(INSERT.replace("INTO", f"OR {resolution} INTO") for resolution in ("REPLACE", "IGNORE")),
    ],
)
def test_rows_from_a_staging_table(url: str, sql: str) -> None:
    prices = "SELECT sku, cents FROM price ORDER BY id"
    with closing(pyrqlite.connect(url)) as ours, closing(sqlite3.connect(":memory:")) as oracle:
        fill(ours)
        many = calls_of(lambda: ours.executemany(sql.format("VALUES (?, ?)"), ROWS))
        ours.rollback()
        one = calls_of(lambda: ours.execute(sql.format(STAGED)))
        ours.commit()
        fill(oracle)
        oracle.execute(sql.format(STAGED))
        assert ours.execute(prices).fetchall() == oracle.execute(prices).fetchall()
    assert one <= 9 * many


@pytest.mark.parametrize("size", [2, 2100])
def test_the_check_of_new_keys_reads_no_other_row(url: str, size: int) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        connection.execute("CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT NOT NULL)")
        connection.execute("INSERT INTO note VALUES (1, ?)", ["x" * 100_000])
        connection.commit()
        sql = f"INSERT OR IGNORE INTO note (body) VALUES {', '.join(['(?)'] * size)}"
        cost = measure(lambda: connection.execute(sql, ["a"] * size))
        connection.commit()
        assert connection.execute("SELECT count(*) FROM note").fetchall() == [(size + 1,)]
    assert cost.bytes < 25_000  # a quarter of the other row
