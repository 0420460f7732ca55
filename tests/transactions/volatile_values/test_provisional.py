"""Times and random numbers from triggers, which the commit replaces."""

from __future__ import annotations

import pytest

from pyrqlite import Connection, NotSupportedError, ProvisionalValueWarning
from tests.support.io_modes import asyncio_is_slow
from tests.transactions.clients import query

io_mode = asyncio_is_slow

pytestmark = pytest.mark.filterwarnings(
    "ignore::pyrqlite.DeterminismWarning", "error::pyrqlite.ProvisionalValueWarning"
)

UPDATE = "UPDATE post SET title = 'new' WHERE id = 1"
READ = "SELECT updated_at FROM post WHERE id = 1"


@pytest.fixture(autouse=True)
def posts(other: Connection) -> None:
    other.executescript("""
        CREATE TABLE post (id INTEGER PRIMARY KEY, title, updated_at TEXT, day AS (substr(updated_at, 1, 10)));
        CREATE TABLE audit (title, token, updated_at TEXT DEFAULT CURRENT_TIMESTAMP);
        CREATE VIEW recent AS SELECT id, updated_at FROM post;
        INSERT INTO post VALUES (1, 'a', 'old'), (2, 'b', 'old');
        CREATE TRIGGER touch AFTER UPDATE ON post WHEN new.updated_at = old.updated_at BEGIN
            UPDATE post SET updated_at = strftime('%Y-%m-%d %H:%M:%f', 'now') WHERE id = new.id;
        END;
        CREATE TRIGGER log AFTER DELETE ON post BEGIN
            INSERT INTO audit (title, token) VALUES (old.title, random());
        END
    """)


@pytest.mark.parametrize(
    ("then", "read"),
    [
        ("", READ),
        ("", "SELECT day FROM post WHERE id = '1'"),
        ("", "SELECT updated_at FROM post WHERE id = 2"),
        ("", "SELECT max(updated_at) FROM recent"),
        ("", f"{UPDATE} RETURNING updated_at"),
        ("UPDATE post SET id = 3 WHERE id = 1", "SELECT updated_at FROM post WHERE id = 3"),
        ("DELETE FROM post WHERE id = 2", "SELECT token FROM audit"),
        ("DELETE FROM post WHERE id = 2", "SELECT updated_at FROM audit"),
        ("INSERT INTO t (a) VALUES (1)", "SELECT y FROM plain"),
    ],
)
def test_to_show_one_warns(one: Connection, other: Connection, then: str, read: str) -> None:
    other.execute("""
        CREATE TRIGGER copy AFTER INSERT ON t BEGIN
            INSERT INTO plain SELECT 1, z FROM (SELECT updated_at AS z FROM post);
        END
    """)
    one.execute(UPDATE)
    one.execute(then)
    with pytest.warns(ProvisionalValueWarning, match="after the commit"):
        one.execute(read)
    one.commit()
    assert ("new",) in query(one, "SELECT title FROM post")
    one.execute(read)


@pytest.mark.parametrize(
    "use",
    [
        f"{UPDATE} AND updated_at = 'what was read'",
        "DELETE FROM post WHERE day < '2000'",
        "INSERT INTO plain SELECT id, updated_at FROM post",
        "INSERT INTO plain SELECT * FROM recent",
        "INSERT INTO plain SELECT 1, z FROM (SELECT day AS z FROM post)",
        "CREATE TABLE copy AS SELECT * FROM post",
        "ALTER TABLE post RENAME updated_at TO at",
    ],
)
def test_any_other_use_is_an_error_and_loses_nothing(one: Connection, use: str) -> None:
    one.execute(UPDATE)
    with pytest.raises(NotSupportedError, match="after the commit"):
        one.execute(use)
    one.commit()
    assert ("new",) in query(one, "SELECT title FROM post")
    one.execute(use)


@pytest.mark.parametrize("columns", ["*", "p.id, p.title, p.updated_at, p.day"])
def test_a_whole_row_comes_with_a_warning(one: Connection, columns: str) -> None:
    one.execute(UPDATE)
    with pytest.warns(ProvisionalValueWarning, match=r"post\.(updated_at|day)"):
        [row] = query(one, f"SELECT {columns} FROM post AS p WHERE p.id = 1")
    assert row[:2] == (1, "new")
    one.commit()


def test_a_view_uses_all_its_columns(one: Connection) -> None:
    one.execute(UPDATE)
    with pytest.warns(ProvisionalValueWarning, match=r"post\.updated_at"):
        assert query(one, "SELECT id FROM recent ORDER BY id") == [(1,), (2,)]
    one.commit()


def test_other_columns_and_tables_are_final(one: Connection) -> None:
    for key in (1, 2):
        one.execute("UPDATE post SET title = (SELECT 'new' FROM post) WHERE id = ?", (key,))
    assert query(one, "SELECT title FROM post") == [("new",), ("new",)]
    assert query(one, "SELECT audit.updated_at FROM audit, post") == []
    one.commit()


def test_a_value_of_the_statement_is_final(one: Connection) -> None:
    one.execute("UPDATE post SET updated_at = datetime('now', 'subsec') WHERE id = 1")
    told = query(one, READ)
    one.commit()
    assert query(one, READ) == told


def test_only_writes_that_are_kept_count(one: Connection) -> None:
    one.execute("DELETE FROM post WHERE id = 2")
    for sql in ("SAVEPOINT s", UPDATE, "ROLLBACK TO s"):
        one.execute(sql)
    assert query(one, READ) == [("old",)]
    with pytest.warns(ProvisionalValueWarning):
        one.execute("SELECT token FROM audit")
