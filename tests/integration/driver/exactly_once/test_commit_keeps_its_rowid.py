"""`lastrowid` is correct even if the response to a single-write commit is lost.

Libraries such as persist-queue read it after every commit.
"""

import sqlite3
from contextlib import closing

import pytest

from tests.integration.driver.proxied_sites import Site
from tests.support.io_modes import asyncio_is_slow
from tests.support.proxy import APPLY, drop_response

pytestmark = pytest.mark.main

io_mode = asyncio_is_slow

SCHEMA = """
    CREATE TABLE entry (name TEXT PRIMARY KEY, n INTEGER DEFAULT 0 CHECK (n >= 0));
    CREATE TABLE history (name TEXT);
    CREATE TRIGGER note AFTER INSERT ON entry BEGIN INSERT INTO history VALUES (new.name); END;
    INSERT INTO entry (name) VALUES ('old'), ('a'), ('b');
    DELETE FROM history;
"""
INSERT = "INSERT INTO entry (name) VALUES (?)"
UPSERT = f"{INSERT} ON CONFLICT DO UPDATE SET n = n + 1"
ROWS = "SELECT * FROM entry ORDER BY name"


@pytest.mark.parametrize(
    ("sql", "name"),
    [
        (INSERT, "new"),
        (UPSERT, "new"),
        (UPSERT, "old"),
        ("REPLACE INTO entry (name) VALUES (?)", "old"),
    ],
    ids=["insert", "upsert inserts", "upsert updates", "replace"],
)
def test_lastrowid_generated_at_commit(bank: Site, sql: str, name: str) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA)
        before = oracle.execute("SELECT last_insert_rowid()").fetchone()[0]
        rowid = oracle.execute(sql, [name]).lastrowid
        rows = oracle.execute(ROWS).fetchall()
    bank.connect(bank.add_proxy({}), autocommit=True).executescript(SCHEMA)
    proxy = bank.add_proxy({APPLY: [drop_response]})
    connection = bank.connect(proxy, autocommit=False)
    cursor = connection.execute(sql, [name])
    connection.commit()
    assert proxy.unused() == []
    assert cursor.lastrowid == (None if rowid == before else rowid)
    assert connection.execute(ROWS).fetchall() == rows
