"""`executemany` matches row-by-row execution, even when it packs rows into one statement."""

from contextlib import closing

import apsw
import pytest

import pyrqlite
from tests.support.servers import RunningServer

ITEMS = "CREATE TABLE t (id PRIMARY KEY, n); INSERT INTO t VALUES ('a', 1), ('b', 2)"
UPSERT = "INSERT INTO t VALUES (?, 7) ON CONFLICT DO UPDATE SET"
CASES = {
    "next version": (ITEMS, f"{UPSERT} n = (SELECT max(n) + 1 FROM t)"),
    "in a query": (ITEMS, f"{UPSERT} n = 7 WHERE 7 NOT IN (SELECT n FROM t)"),
    "in a view": (
        f"{ITEMS}; CREATE VIEW used AS SELECT n FROM t",
        f"{UPSERT} n = 7 WHERE 7 NOT IN used",
    ),
    "sequence": (
        "CREATE TABLE t (n); CREATE TABLE item (id INTEGER PRIMARY KEY AUTOINCREMENT, name); "
        "CREATE TRIGGER counted BEFORE INSERT ON item BEGIN "
        "INSERT INTO t VALUES ((SELECT seq FROM sqlite_sequence WHERE name = 'item')); END",
        "INSERT INTO item (name) VALUES (?)",
    ),
    "json": (
        "CREATE TABLE t (n); CREATE TABLE item (data); CREATE TRIGGER logged AFTER INSERT ON item BEGIN "
        "INSERT INTO t VALUES (json_object('data', new.data)); END",
        """INSERT INTO item VALUES (json('["' || ? || '"]'))""",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_same_as_row_by_row(server: RunningServer, case: str) -> None:
    setup, sql = CASES[case]
    rows, query = [("a",), ("b",)], "SELECT * FROM t ORDER BY rowid"
    with (
        closing(apsw.Connection(":memory:")) as model,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        model.execute(setup)
        model.executemany(sql, rows)
        connection.executescript(setup)
        connection.executemany(sql, rows)
        assert connection.execute(query).fetchall() == model.execute(query).fetchall()
