"""Compare Django requests, transactions and reads with and without a local replica."""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import django
from django.conf import settings
from django.core.signals import request_finished, request_started

import pyrqlite
from benchmarks import change_log
from benchmarks.postgres import workloads
from benchmarks.ratios import Ratio, times_faster
from benchmarks.replica.picture import FRESHNESS, NO_REPLICA, REPLICA, draw
from benchmarks.replica.proxy import with_latency
from benchmarks.servers import rqlited
from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.state.session import Session
from pyrqlite._feed import log_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite.events import Call, listeners
from pyrqlite.local_cluster import find_rqlited

FAR_SECONDS = 0.07
KEYS = range(200)
Work = Callable[[], object]


def round_trips(work: Work) -> int:
    """Run `work` and count the requests it waits for, including replica polls that it triggers."""
    calls: list[Call] = []
    awaited: dict[object, Future[bool]] = {}
    polls = 0
    ask = ReplicaFreshness.ask

    def record_wait(replica: ReplicaFreshness, *arguments: Any) -> Future[bool]:
        with replica._lock:  # record the future before the poll can start
            awaited[replica] = ask(replica, *arguments)
            return awaited[replica]

    def record_poll(session: Session, *arguments: Any) -> Any:
        nonlocal polls
        future = awaited.get(session.database.replica.freshness)
        polls += future is not None and not future.done()
        return send_query(session, *arguments)

    listeners.append(calls.append)
    try:
        with (
            mock.patch.object(ReplicaFreshness, "ask", record_wait),
            mock.patch.object(log_reader, "send_query", record_poll),
        ):
            work()
    finally:
        listeners.remove(calls.append)
    sent = [
        request for call in calls for request in call.requests if request.target.startswith("/db/")
    ]
    return len(sent) + polls


def seconds_of(work: Work) -> float:
    """Run `work` and return the elapsed seconds."""
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def paired_speedup(rounds: int, ours: Work, theirs: Work) -> Ratio:
    """Time the two functions alternately and return the speedup of `ours` over `theirs`."""
    seconds: dict[Work, list[float]] = {ours: [], theirs: []}
    for number in range(rounds + 1):
        for work in (ours, theirs) if number % 2 else (theirs, ours):
            seconds[work].append(seconds_of(work))
    return times_faster(seconds[ours][1:], seconds[theirs][1:])


def wait_for_replica(read: Work) -> None:
    """Wait until the replica serves `read` without a round trip."""
    for _ in range(300):
        if not round_trips(read):
            return
        time.sleep(0.1)
    sys.exit("timed out waiting for the replica to serve reads")


def as_request(view: Callable[[str], object], alias: str) -> object:
    """Call a view between Django's request signals, so that it runs in a consistency scope."""
    request_started.send(None)
    try:
        return view(alias)
    finally:
        request_finished.send(None)


def django_pages(
    urls: Mapping[str, str], folder: Path, rounds: int
) -> dict[tuple[str, str], tuple[float, int]]:
    """Print timings for the shop's views.

    Return the page view's (seconds, round trips), keyed by (leader location, replica mode).
    """
    databases: dict[tuple[str, str], dict[str, Any]] = {}
    for place, url in urls.items():
        for way in (NO_REPLICA, REPLICA, FRESHNESS):
            # Node discovery would bypass the proxy.
            options: dict[str, Any] = {"discovery": False}
            if way != NO_REPLICA:
                options["replica"] = str(folder / f"shop-{len(databases)}.db")
            if way == FRESHNESS:
                options["freshness"] = "5s"
            databases[place, way] = {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": options}
    settings.configure(DATABASES={"default": {}, **{str(key): databases[key] for key in databases}})
    django.setup()
    from benchmarks.replica import shop

    first = str(next(iter(databases)))
    shop.create(first)
    measured = {}
    print(f"{'ms (round trips)':48}{'page':>16}{'checkout':>16}{'next page':>16}")
    for place, way in databases:
        alias = str((place, way))
        page, checkout = (partial(as_request, view, alias) for view in (shop.page, shop.checkout))
        if way != NO_REPLICA:
            wait_for_replica(partial(shop.Product.objects.using(alias).get, pk=1))
        checkout()
        assert page() == shop.page(first)
        works = (page, checkout, page)
        medians = []
        times = [list(map(seconds_of, works)) for _ in range(rounds)]
        counts = [list(map(round_trips, works)) for _ in range(min(rounds, 3))]
        for seconds, trips in zip(zip(*times, strict=True), zip(*counts, strict=True), strict=True):
            medians.append((statistics.median(seconds), statistics.median_high(trips)))
        measured[place, way] = medians[0]
        cells = (f"{seconds * 1000:.1f} ({trips})".rjust(16) for seconds, trips in medians)
        title = f"leader {place}, {way}"
        print(f"{title:48}", *cells, sep="")
    return measured


def fill(connection: Any, table: str) -> None:
    """Create a table with one row for each key in `KEYS`."""
    connection.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name TEXT, price REAL)")
    rows = ", ".join(f"({key}, 'item {key}', {key / 4})" for key in KEYS)
    connection.execute(f"INSERT INTO {table} VALUES {rows}")


def read_all(connection: Any, placeholder: str) -> None:
    """Read each row by its key."""
    sql = f"SELECT id, name, price FROM item WHERE id = {placeholder}"
    for key in KEYS:
        assert connection.execute(sql, (key,)).fetchone()[0] == key


def point_reads(url: str, file: Path, rounds: int) -> None:
    """Compare point reads from the replica with psycopg on PostgreSQL."""
    import psycopg

    from benchmarks.postgres.server import find_programs, postgres

    programs = find_programs()
    if programs is None:
        print("skipping point reads: PostgreSQL is not installed")
        return
    with (
        postgres(programs) as other,
        psycopg.connect(other, autocommit=True) as theirs,
        closing(pyrqlite.connect(url, autocommit=True, replica=str(file))) as ours,
    ):
        fill(theirs, "item")
        fill(ours, "item")
        wait_for_replica(partial(read_all, ours, "?"))
        ratio = paired_speedup(
            rounds, partial(read_all, ours, "?"), partial(read_all, theirs, "%s")
        )
    print(f"a point read is {ratio} times as fast as with psycopg")


def order_entry(url: str, plain_url: str, file: Path, rounds: int) -> None:
    """Compare order entry's speed and round trips with and without a replica.

    `plain_url` is the baseline node, which has no change log.
    """
    from benchmarks.postgres.clients import connect

    address = f"{url}/?replica={file}"
    for target in (url, plain_url):
        workloads.load(connect(target, autocommit=True), "INTEGER")
    reader = connect(address, autocommit=True)
    wait_for_replica(partial(reader.query, "SELECT price FROM product WHERE id = 1"))
    ours, theirs = (
        partial(connect(target, autocommit=False).commit, workloads.order_entry, 0)
        for target in (address, plain_url)
    )
    ratio = paired_speedup(rounds, ours, theirs)
    trips = [statistics.median(round_trips(work) for _ in range(5)) for work in (ours, theirs)]
    assert workloads.is_consistent(reader, 0)
    print(f"order entry takes {trips[0]} requests with a replica, and {trips[1]} without")
    print(f"order entry is {ratio} times as fast with a replica")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default 5)")
    parser.add_argument("--picture", type=Path, help="save a chart of page times to this SVG file")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark and print the results."""
    binary = find_rqlited()
    if binary is None:
        sys.exit("this benchmark requires rqlited: put it on PATH, or set RQLITED_PATH")
    change_log.run(argparse.Namespace(rounds=4 * options.rounds))
    with ExitStack() as stack:
        # A replica's thread outlives its connections and may recreate its lock file during cleanup.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        url = stack.enter_context(rqlited(binary, folder / "node", foreign_keys=True)).url
        point_reads(url, folder / "items.db", 10 * options.rounds)
        with rqlited(binary, folder / "plain", foreign_keys=True) as plain:
            order_entry(url, plain.url, folder / "orders.db", 10 * options.rounds)
        far = stack.enter_context(with_latency(url, FAR_SECONDS))
        urls = {"on this machine": url, f"{FAR_SECONDS * 1000:.0f} ms away": far}
        measured = django_pages(urls, folder, options.rounds)
    if options.picture is not None:
        draw(measured, options.picture)
