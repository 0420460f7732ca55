"""Compare the driver with bare HTTP on large-table aggregates and long transactions."""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pyrqlite
from benchmarks.clients import BareHTTP, Cursors
from benchmarks.ratios import times_faster
from benchmarks.servers import best_server

SCHEMA = """
    CREATE TABLE event (id INTEGER PRIMARY KEY, at INTEGER);
    CREATE INDEX event_at ON event (at);
    CREATE VIEW newest AS SELECT max(at) AS at FROM event;
    CREATE TABLE person (id INTEGER PRIMARY KEY, mail TEXT UNIQUE, visits INTEGER);
"""
FILL = """
    WITH RECURSIVE n(i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2)
    INSERT INTO event SELECT i, i FROM n ORDER BY i
"""
FILLED_AT_ONCE = 500_000
AGGREGATES = (
    "SELECT max(id) FROM event",
    "SELECT min(at) FROM event",
    "SELECT at FROM newest",
    "SELECT count(*) FROM event",
)
TURNS = 10  # timings per aggregate per round
PEOPLE = [(f"person{number}@example.com",) for number in range(3000)]
WRITES = {
    "INSERT": "INSERT INTO person (mail, visits) VALUES (?, 0)",
    "UPDATE": "UPDATE person SET visits = visits + 1 WHERE mail = ?",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=7, help="number of rounds (default 7)")
    parser.add_argument("--rows", type=int, default=10_000_000, help="rows in the large table")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Exit with status 1 if the driver returns a wrong result."""
    with (
        tempfile.TemporaryDirectory() as folder,
        best_server(Path(folder, "server")) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.executescript(SCHEMA)
        print(f"{server.name}: driver time divided by bare HTTP time\n")
        compare_loops(connection, BareHTTP(server.url), options.rounds)
        for done in range(0, options.rows, FILLED_AT_ONCE):
            connection.execute(FILL, (done + 1, min(done + FILLED_AT_ONCE, options.rows)))
        print(f"\nin a table of {options.rows:,} rows")
        compare_aggregates(Cursors(connection), BareHTTP(server.url), options.rounds)


def compare_aggregates(driver: Cursors, bare: BareHTTP, rounds: int) -> None:
    """Print how long each aggregate takes."""
    for sql in AGGREGATES:
        if driver.query(sql) != [tuple(row) for row in bare.query(sql)]:
            sys.exit(f"the driver returned a wrong result for {sql}")
        ours, theirs = [], []
        for _ in range(rounds * TURNS):
            ours.append(seconds(partial(driver.query, sql)))
            theirs.append(seconds(partial(bare.query, sql)))
        show(sql, ours, theirs)


def compare_loops(connection: pyrqlite.Connection, bare: BareHTTP, rounds: int) -> None:
    """Compare a loop of writes in a transaction with the same writes in one bare HTTP request."""

    def loop(sql: str) -> None:
        with connection.transaction():
            for row in PEOPLE:
                connection.execute(sql, row)

    ours: dict[str, list[float]] = {name: [] for name in WRITES}
    theirs: dict[str, list[float]] = {name: [] for name in WRITES}
    for _ in range(rounds):
        for samples, write in (ours, loop), (theirs, partial(bare.executemany, rows=PEOPLE)):
            connection.execute("DELETE FROM person")
            for name, sql in WRITES.items():
                samples[name].append(seconds(partial(write, sql)))
            if bare.query("SELECT count(*) FROM person WHERE visits = 1") != [[len(PEOPLE)]]:
                sys.exit("the write loops stored incorrect rows")
    print("individual statements in a transaction, compared with one batch request")
    for name in WRITES:
        show(f"{len(PEOPLE):,} {name}s", ours[name], theirs[name])


def seconds(work: Callable[[], object]) -> float:
    """Return how long a call takes."""
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def show(title: str, ours: list[float], theirs: list[float]) -> None:
    """Print the ratio of two series of timings, and their medians."""
    medians = " against ".join(
        f"{statistics.median(timings) * 1000:.2f}" for timings in (ours, theirs)
    )
    print(f"  {title:30}{times_faster(theirs, ours)!s:26}{medians} ms")
