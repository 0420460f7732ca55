"""Planner statistics never decide which of several tied rows a write affects."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.servers import Server

# Without statistics, SQLite uses the index on `state`. With them, it uses an index with the reverse order.
JOBS = """
DROP TABLE IF EXISTS job;
CREATE TABLE job ({key}, state, due, priority, owner);
CREATE INDEX by_due ON job (due);
CREATE INDEX by_state ON job (state);
WITH s(i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM s WHERE i < 300)
INSERT INTO job SELECT i, 'new', 400 - i, 0, NULL FROM s;
"""
FIRST = "SELECT id FROM job WHERE state = 'new' AND due BETWEEN 0 AND 150 ORDER BY priority LIMIT 1"
CLAIM = f"UPDATE job SET owner = 'me' WHERE id = ({FIRST})"


@pytest.mark.parametrize("key", ["id INTEGER PRIMARY KEY", "id TEXT PRIMARY KEY", "id"])
@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    "claim",
    [
        lambda db, _: db.execute(f"{CLAIM} RETURNING id").fetchall(),
        lambda db, _: db.executemany(CLAIM.replace("'me'", "?"), [("me",), ("you",)]),
        lambda db, jobs: db.executescript(f"{jobs} ANALYZE; {CLAIM}"),
    ],
    ids=["execute", "executemany", "script"],
)
def test_claim(
    server: Server, key: str, autocommit: bool, claim: Callable[[Connection, str], object]
) -> None:
    jobs = JOBS.format(key=key)
    with closing(pyrqlite.connect(server.url, autocommit=autocommit)) as connection:
        connection.executescript(f"{jobs} ANALYZE")
        assert int(connection.execute(FIRST).fetchall()[0][0]) == 300
        connection.commit()
        claim(connection, jobs)
        connection.commit()
        assert connection.execute("SELECT id + 0 FROM job WHERE owner NOTNULL").fetchall() == [
            (250,)
        ]


def test_script_sorts_by_the_key_of_its_new_table(server: Server) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute(
            "CREATE TABLE job (old INTEGER PRIMARY KEY, id, state, due, priority, owner)"
        )
        connection.executescript(f"{JOBS.format(key='id')} ANALYZE; CREATE TABLE one AS {FIRST}")
        connection.execute(f"CREATE TABLE two AS {FIRST}")
        assert connection.execute("SELECT * FROM one, two").fetchall() == [(250, 250)]
