"""A write that depends on the order of rows is split in a transaction, and so needs no dry run."""

import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.meter import measure
from tests.support.plain_http import send_once
from tests.support.rqlited import RqlitedCluster, wait_until
from tests.support.servers import reset_server

CLAIM = """
    UPDATE job SET owner = ?, tries = tries + 1
    WHERE id = (SELECT id FROM job WHERE owner IS NULL ORDER BY id LIMIT 1) RETURNING id
"""
SCHEMA = """
CREATE TABLE job (id INTEGER PRIMARY KEY, owner TEXT, tries INT DEFAULT 0);
CREATE TABLE page (id INTEGER PRIMARY KEY, path TEXT NOT NULL UNIQUE, depth INT);
CREATE TABLE line (page INT NOT NULL, n INT NOT NULL, words TEXT, PRIMARY KEY (page, n));
INSERT INTO page VALUES (1, 'a', 1), (2, 'aa', 2), (3, 'aab', 3), (4, 'b', 1);
INSERT INTO line VALUES (1, 1, 'x'), (1, 2, 'y'), (2, 1, 'z');
"""


def jobs(count: int) -> str:
    return f"""
        WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {count})
        INSERT INTO job (id) SELECT i FROM n ORDER BY i
    """


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as opened:
        opened.executescript(SCHEMA + jobs(5))
        opened.execute("UPDATE job SET tries = 0 WHERE id = 1")  # creates the system tables
        opened.commit()
        yield opened


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE page SET path = 'b' || substr(path, 2) || 'c', depth = depth + 1 WHERE path LIKE 'aa%'",
        "UPDATE line SET words = path FROM page WHERE page.id = line.page",
        "DELETE FROM job WHERE id IN (SELECT id FROM job ORDER BY id DESC LIMIT 2)",
        "DELETE FROM line WHERE (page, n) IN (SELECT page, n FROM line ORDER BY words LIMIT 2)",
        "INSERT INTO line SELECT id, 9, path FROM page WHERE depth = 1",
        "INSERT INTO line SELECT id, 9, path FROM page WHERE depth = 7",
    ],
)
def test_the_write_and_later_reads_cost_one_entry(connection: Connection, sql: str) -> None:
    def work(any_connection: Any) -> list[object]:
        results: list[object] = [any_connection.execute(sql).rowcount]
        for table in ("job", "page", "line"):
            results += any_connection.execute(f"SELECT * FROM {table} ORDER BY 1, 2")
        any_connection.commit()
        return results

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA + jobs(5))
        expected = work(oracle)
    results: list[object] = []
    assert measure(lambda: results.extend(work(connection))).entries == 1
    assert results == expected


@pytest.mark.parametrize("size", [3000, pytest.param(100_000, marks=pytest.mark.slow)])
def test_claims_from_a_long_queue_cost_one_entry(connection: Connection, size: int) -> None:
    connection.executescript(f"DELETE FROM job; {jobs(size)}")
    claimed: list[Any] = []

    def work() -> None:
        for owner in "abc":
            claimed.extend(connection.execute(CLAIM, (owner,)))
        connection.execute("UPDATE job SET owner = NULL WHERE id = 2")
        connection.execute("DELETE FROM job WHERE id IN (4, 5, 6)")
        for owner in "de":
            claimed.extend(connection.execute(CLAIM, (owner,)))
        connection.commit()

    cost = measure(work)
    assert claimed == [(1,), (2,), (3,), (2,), (7,)]
    assert cost.entries == 1
    assert cost.bytes < 50_000


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("claims", [1, 2])
def test_two_clients_do_not_claim_the_same_job(
    connection: Connection, url: str, level: str, claims: int
) -> None:
    connection.isolation_level = level
    for _ in range(claims):
        connection.execute(CLAIM, ("a",))
    with closing(pyrqlite.connect(url, autocommit=True)) as other:
        other.execute("UPDATE job SET owner = 'b' WHERE id = ?", (claims,))
    with pytest.raises(pyrqlite.SerializationError):
        connection.commit()


@pytest.mark.parametrize("fill", [jobs(3000), "UPDATE job SET owner = hex(zeroblob(200000))"])
def test_a_large_copy_stays_one_statement(connection: Connection, fill: str) -> None:
    connection.executescript(f"DELETE FROM job WHERE {'job (id)' in fill}; {fill}")

    def work() -> None:
        connection.execute("INSERT INTO line SELECT id, 9, owner FROM job")
        connection.commit()

    assert measure(work).bytes < 20_000


def test_invalid_utf8_is_copied_on_server(connection: Connection) -> None:
    connection.executescript("UPDATE job SET owner = CAST(x'ff' AS TEXT)")
    connection.execute("INSERT INTO line SELECT id, 9, owner FROM job")
    connection.commit()
    found = connection.execute("SELECT DISTINCT hex(words) FROM line WHERE n = 9")
    assert found.fetchall() == [("FF",)]


WORKER = f"""
import sys, pyrqlite

def claim(connection):
    return connection.execute({CLAIM!r}, (sys.argv[2],)).fetchall()

connection = pyrqlite.connect(sys.argv[1])
while found := pyrqlite.run_transaction(connection, claim):
    print(found[0][0])
"""


@pytest.mark.slow
@pytest.mark.parametrize("shared_url", [False], indirect=True)
def test_eight_workers_claim_each_job_once(rqlited_cluster: RqlitedCluster, url: str) -> None:
    urls = rqlited_cluster.urls
    reset_server(urls[0])
    with closing(pyrqlite.connect(urls[0])) as connection:
        connection.executescript(SCHEMA + jobs(1000))
    workers = [
        subprocess.Popen(
            [sys.executable, "-c", WORKER, urls[number % 3], str(number)],
            stdout=subprocess.PIPE,
            text=True,
        )
        for number in range(8)
    ]
    printed = [worker.communicate()[0] for worker in workers]
    assert [worker.returncode for worker in workers] == [0] * 8
    results = sorted(
        [int(job), str(n), 1] for n, lines in enumerate(printed) for job in lines.split()
    )
    assert [job for job, _, _ in results] == list(range(1, 1001))
    target = "/db/query?level=none&q=SELECT+*+FROM+job"
    wait_until(
        lambda: all(
            send_once(node_url, "GET", target).json["results"][0]["values"] == results
            for node_url in urls
        ),
        what="each node has the claims that the workers reported",
    )
