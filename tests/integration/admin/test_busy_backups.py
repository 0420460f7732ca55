"""Backups hold one committed state beside a writer, a slow reader and other backups."""

import io
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import apsw
import pytest

import pyrqlite
from tests.support.servers import NodeFactory

pytestmark = pytest.mark.rqlited

# Each row has its own page, so that half a transfer changes the total.
SCHEMA = """
    CREATE TABLE account (id INTEGER PRIMARY KEY, balance INT, padding);
    CREATE INDEX by_balance ON account (balance);
    WITH s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 100)
    INSERT INTO account SELECT i, 100, zeroblob(3000) FROM s;
"""
TRANSFER = "UPDATE account SET balance = balance + iif(id = ?1, -1, 1) WHERE id IN (?1, ?2)"
REPORT = """
    WITH n (i) AS (SELECT min(id) FROM account UNION ALL SELECT i + 1 FROM n LIMIT 3000000)
    SELECT count(*) FROM n
"""
STATE = """
    SELECT sum(balance), (SELECT * FROM pragma_integrity_check), sum(id * balance)
    FROM account NOT INDEXED
"""


def write(url: str, is_done: threading.Event) -> None:
    choices = random.Random(1)
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        while not is_done.is_set():
            connection.execute(TRANSFER, choices.sample(range(1, 101), 2))


def read(url: str, is_done: threading.Event) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        while not is_done.is_set():
            connection.execute(REPORT).fetchall()


def back_up(url: str) -> list[tuple[int, str, int]]:
    states = []
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        for _ in range(100):
            file = io.BytesIO()
            connection.admin.backup(file, fmt="delete")
            with closing(apsw.Connection(":memory:")) as copy:
                copy.deserialize("main", file.getvalue())
                states.append(copy.execute(STATE).get)
    return states


def test_no_backup_is_wrong_or_fails(rqlited_factory: NodeFactory) -> None:
    url = rqlited_factory().url
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)

    is_done = threading.Event()
    with ThreadPoolExecutor(5) as pool:
        others = [pool.submit(job, url, is_done) for job in (write, read)]
        try:
            states = [state for client in pool.map(back_up, [url] * 3) for state in client]
        finally:
            is_done.set()
    for other in others:
        other.result()

    assert [state[:2] for state in states] == [(10_000, "ok")] * 300
    assert len(set(states)) > 10  # the writer was running
