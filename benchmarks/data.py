"""Deterministic sample data and SQL statements for the benchmarks."""

from collections.abc import Sequence
from functools import cache

Value = int | float | str
Row = tuple[Value, ...]

STORED = 20_000
TABLES = (
    "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, price REAL, note TEXT, stock INTEGER)",
    "CREATE TABLE sale (id INTEGER, name TEXT, price REAL)",
)
FILL = "INSERT INTO item (id, name, price, note, stock) VALUES (?, ?, ?, ?, ?)"
READ_ONE = "SELECT id, name, price FROM item WHERE id = ?"
READ_ALL = "SELECT id, name, price, note, stock FROM item"
WRITE = "INSERT INTO sale (id, name, price) VALUES (?, ?, ?)"
WRITTEN = "SELECT id, name, price FROM sale ORDER BY rowid"
EMPTY = "DELETE FROM sale"
_STRIDE = 7919  # a prime, so that stepping by it visits every key once, in scattered order


@cache
def stored_rows() -> list[Row]:
    """Return the `item` rows. 1% of prices are whole numbers, to catch REALs decoded as `int`."""
    return [
        (key, f"item {key}", key * 37 / 100, f"it's no. {key}, größer", key * _STRIDE % 1000)
        for key in range(1, STORED + 1)
    ]


def keys(count: int) -> list[int]:
    """Return `item` keys scattered over the table."""
    return [position * _STRIDE % STORED + 1 for position in range(count)]


def new_rows(count: int) -> list[Row]:
    """Return rows to insert into `sale`."""
    return [row[:3] for row in stored_rows()[:count]]


def rows_of(wanted: Sequence[int]) -> list[Row]:
    """Return the expected `READ_ONE` result for each key in `wanted`."""
    return [stored_rows()[key - 1][:3] for key in wanted]
