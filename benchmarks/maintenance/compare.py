"""Migrate, purge, back up and verify a large database on three nodes, beside live traffic."""

import argparse
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import psutil

import pyrqlite
from benchmarks.maintenance import site, traffic
from benchmarks.scale import seconds
from benchmarks.servers import command, require_rqlited, url_of, wait_caught_up
from pyrqlite import events
from pyrqlite.admin._backup.raft_log import MAX_LOAD_BYTES
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode

LINE = "{:32}{:>9}{:>11}{:>15}{:>14}{:>8}{:>10}{:>11}"
COLUMNS = (
    "seconds",
    "CPU ratio",
    "slowest write",
    "slowest read",
    "errors",
    "dry runs",
    "conflicts",
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument(
        "--rows", type=int, default=500_000, help="rows in the large table; 5,000,000 make 1 GB"
    )


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Fail if an operation fails or the nodes end up different."""
    binary = require_rqlited()
    node_options = NodeOptions(foreign_keys=True, raft_timeout="1s")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        nodes = [RqlitedNode(binary, Path(folder, name), node_options) for name in "abc"]
        cluster = RqlitedCluster(nodes)
        stack.callback(cluster.stop)
        nodes[0].start()
        nodes[0].wait_ready()
        path = Path(folder, "shop.db")
        site.create(path, nodes[0].url, options.rows)
        print(f"{options.rows:,} rows, {path.stat().st_size / 1e6:,.0f} MB, three nodes")
        print(f"imported in {seconds(partial(import_file, cluster, path)):.1f} s\n")
        url = url_of(cluster)
        print(LINE.format("operation", *COLUMNS))
        for title in site.MIGRATIONS:
            work = partial(site.migrate, "rqlite", title)
            began = time.process_time()
            site.migrate("default", title)
            measure(cluster, title, work, sqlite_cpu=time.process_time() - began)
        purge = partial(write, url, "DELETE FROM shop_event WHERE day < 100", autocommit=False)
        measure(cluster, "delete a tenth in a transaction", purge)
        measure(cluster, "backup", partial(command, "backup", url, Path(folder, "backup.db")))
        measure(cluster, "verify", partial(command, "verify", url))
        verify_table = partial(command, "verify", url, "--table", "shop_event")
        measure(cluster, "verify, reading every row", verify_table)
        # This comes last, because a replica installs triggers that slow down all writes.
        sql = "UPDATE shop_event SET amount = amount + 1 WHERE day BETWEEN 100 AND 299"
        update = partial(write, url, sql, autocommit=True)
        measure(cluster, "update a fifth, with a replica", update, replica=Path(folder, "copy.db"))


def import_file(cluster: RqlitedCluster, path: Path) -> None:
    """Start the followers and import a file: with `boot` if it is large, otherwise with `load`."""
    first, *others = cluster.nodes
    is_large = path.stat().st_size > MAX_LOAD_BYTES
    if is_large:
        command("boot", first.url, path)
    for node in others:
        node.join = (first.raft_address,)
        node.start()
        wait_caught_up(node)
    if not is_large:
        command("load", url_of(cluster), path)


def measure(
    cluster: RqlitedCluster,
    title: str,
    work: Callable[[], object],
    *,
    sqlite_cpu: float | None = None,
    replica: Path | None = None,
) -> None:
    """Run `work` beside a reader and a writer, and print a line of the report."""
    calls: list[events.Call] = []
    leader = psutil.Process(cluster.leader().pid)
    with (
        traffic.visitor(url_of(cluster), traffic.READ, replica) as reads,
        traffic.visitor(url_of(cluster), traffic.WRITE) as writes,
    ):
        events.listeners.append(calls.append)
        before = cpu_seconds(leader)
        elapsed = seconds(work)
        cpu = cpu_seconds(leader) - before
        events.listeners.remove(calls.append)
    line = LINE.format(
        title,
        f"{elapsed:.1f}",
        f"{cpu / sqlite_cpu:.2f}" if sqlite_cpu else "",
        f"{writes.slowest:.1f}",
        f"{reads.slowest:.1f}",
        reads.errors + writes.errors,
        sum(len(call.dry_runs) for call in calls),
        sum(call.conflicts for call in calls),
    )
    print(line, flush=True)


def cpu_seconds(leader: psutil.Process) -> float:
    """Return the CPU time that this process and the leader have used."""
    times = leader.cpu_times()
    return time.process_time() + times.user + times.system


def write(url: str, sql: str, *, autocommit: bool) -> None:
    """Run and commit one statement."""
    with closing(pyrqlite.connect(url, autocommit=autocommit)) as connection:
        connection.execute(sql)
        connection.commit()
