"""A write that reads a clock view gets SQLite's result, or is refused if a name is ambiguous."""

from contextlib import closing

import apsw
import pytest

from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.determinism.triggers.shapes import (
    BUMP,
    NOW_TEXT,
    TABLES,
    send,
    trigger,
)
from tests.support.clients import query
from tests.support.twin import Twin

VIEWS = """
    CREATE TABLE log (id INTEGER PRIMARY KEY, seen);
    CREATE VIEW aged AS WITH final AS (SELECT id, CURRENT_TIMESTAMP AS seen FROM item)
        SELECT * FROM final;
    CREATE VIEW Later (a, b) AS WITH aged AS (SELECT id + 5, seen FROM main.AGED)
        SELECT * FROM aged;
    CREATE VIEW latest AS SELECT 3, (SELECT max(seen) FROM main.aged);
    CREATE VIEW spelled AS SELECT rowid, NAME FROM item WHERE due > CURRENT_TIMESTAMP;
"""
QUERIES = (
    "SELECT * FROM spelled",
    "SELECT key, value FROM json_each((SELECT json_group_array(seen) FROM main.aged))",
    'SELECT * FROM main."aged"',
    "SELECT main.aged.id + 1, main.aged.seen FROM main.aged",
    "WITH aged AS (SELECT * FROM main.aged) SELECT * FROM aged",
    "WITH final AS (SELECT aged.* FROM aged) SELECT * FROM final",
    "WITH item AS (SELECT 9 AS id) SELECT * FROM aged",
    "WITH aged AS (SELECT 9, 9) SELECT * FROM aged UNION SELECT * FROM later",
    "WITH a AS (SELECT * FROM aged), aged AS (SELECT 9, 9) SELECT * FROM a",
    "SELECT * FROM (WITH aged AS (SELECT 9, 9) SELECT * FROM aged) UNION SELECT * FROM aged",
    f"SELECT id, name FROM item WHERE (id, '{NOW_TEXT}') IN main.aged",
    "SELECT aged.id, x.seen FROM aged JOIN main.aged AS x USING (id) ORDER BY 1 LIMIT 1",
    "SELECT main.aged.id, main.aged.seen FROM main.aged ORDER BY main.aged.seen LIMIT 1",
    "SELECT main.latest.id, seen FROM item AS latest JOIN aged USING (id)",
    "SELECT (SELECT main.later.id FROM (SELECT 9 AS id) later), seen FROM item later JOIN aged USING (id)",
    "SELECT aged.id, seen FROM item JOIN (aged) USING (id)",
    "SELECT aged.id, seen FROM item JOIN (main.aged) USING (id)",
    'SELECT 1, "(SELECT max(seen) FROM main.aged)" FROM latest',
)
WRITES = (
    "INSERT INTO log VALUES (1, 0), (1, 0) ON CONFLICT DO UPDATE SET seen = (SELECT max(b) FROM later)",
    "INSERT INTO log WITH aged AS (SELECT 1) SELECT 1, 0 FROM item WHERE true "
    "ON CONFLICT DO UPDATE SET seen = (SELECT max(seen) FROM aged)",
    "INSERT INTO log WITH aged AS (SELECT 0 AS seen) VALUES (1, (SELECT seen FROM aged)), (2, 0)",
    "WITH aged AS (SELECT 0 AS seen) INSERT INTO log VALUES (1, (SELECT seen FROM aged))",
)
IGNORED_CTE = "INSERT INTO log WITH aged AS (SELECT 0 AS seen) VALUES (1, (SELECT seen FROM aged))"
AMBIGUOUS = (
    IGNORED_CTE,
    "WITH aged AS (SELECT 2 AS id) DELETE FROM item WHERE id IN (SELECT id FROM main.aged "
    "WHERE EXISTS (SELECT 1 FROM aged WHERE aged.id = main.aged.id))",
    "DELETE FROM item WHERE id IN (SELECT (SELECT main.aged.id FROM (SELECT 2 AS id) aged) FROM aged)",
    "DELETE FROM item WHERE id IN (SELECT main.item.id FROM aged AS item WHERE item.id = 1)",
    "WITH aged AS (SELECT 2 AS id) DELETE FROM item "
    "WHERE id IN (SELECT (SELECT aged.id FROM part JOIN (main.aged) ON id = 1) FROM aged)",
)


def assert_like_sqlite(db: Connection, twin: Twin, writes: list[str]) -> None:
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(TABLES + VIEWS.replace("CURRENT_TIMESTAMP", f"'{NOW_TEXT}'"))
        plain.execute(";".join(writes))
        for sql in "SELECT * FROM log", "SELECT name, type FROM pragma_table_info('log')":
            assert query(db, sql) == plain.execute(sql).fetchall(), writes
    assert not twin.differing_tables(), writes


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_insert(db: Connection, twin: Twin, mode: str) -> None:
    db.executescript(VIEWS)

    for write in (*WRITES, *(f"INSERT INTO log {sql}" for sql in QUERIES)):
        send(db, twin, mode, "DELETE FROM log", [write])
        assert_like_sqlite(db, twin, [write])


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_create_table(db: Connection, twin: Twin, mode: str) -> None:
    db.executescript(VIEWS)

    for sql in QUERIES:
        writes = ["DROP TABLE log", f"CREATE TABLE log AS {sql}"]
        send(db, twin, mode, "", writes)
        assert_like_sqlite(db, twin, writes)


@pytest.mark.parametrize("name", ["aged", "item", "final"])
def test_temporary_table_with_the_same_name(db: Connection, twin: Twin, name: str) -> None:
    writes = [
        f"CREATE TEMP TABLE {name} AS SELECT 70 AS id",
        f"INSERT INTO log SELECT a.id + b.id, length(seen) FROM main.aged AS a, {name} AS b",
    ]

    send(db, twin, "autocommit", VIEWS, writes)

    assert_like_sqlite(db, twin, writes)


def test_ambiguous_names_are_refused(db: Connection) -> None:
    db.executescript(VIEWS + trigger(IGNORED_CTE))

    for write in (*AMBIGUOUS, BUMP):
        with pytest.raises(NotSupportedError, match="view aged"):
            db.execute(write)

    assert query(db, "SELECT id, n FROM item") == [(1, 1), (2, 1)]
    assert query(db, "SELECT * FROM log") == []
