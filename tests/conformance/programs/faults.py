"""Fault injection for job queues: kill or suspend workers and leaders while jobs are pending."""

import signal
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any

import pyrqlite
from tests.conformance.programs.running import TIMEOUT, Process, hosts
from tests.support.node_contents import rows
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until

WORKERS = 8
BATCH = 40  # jobs for each fault


def work_through_faults(
    cluster: RqlitedCluster,
    workers: Sequence[Process],
    add: Callable[[range], Process],
    taken: str,
) -> range:
    """Inject one fault per batch of jobs, and return the range of all job numbers.

    The faults are, in order: kill the leader, suspend the leader, kill the first worker, and
    suspend the second worker. Nodes are restored after each batch.

    `add` starts a process that enqueues a range of jobs. `taken` is a query that counts the claimed
    jobs.
    """
    faults: list[Callable[[], None]] = [
        lambda: cluster.leader().kill(),
        lambda: cluster.leader().suspend(),
        workers[0].kill,
        lambda: workers[1].send_signal(signal.SIGSTOP),
    ]
    jobs = range(BATCH * len(faults))
    for first, fault in zip(jobs[::BATCH], faults, strict=True):
        producer = add(range(first, first + BATCH))
        wait_for_count(cluster, taken, first + WORKERS)
        fault()
        producer.finish()
        wait_for_count(cluster, taken, first + BATCH)
        cluster.revive()
    for worker in workers:
        worker.send_signal(signal.SIGCONT)
    return jobs


def wait_for_count(cluster: RqlitedCluster, sql: str, least: int) -> None:
    """Wait until the count returned by `sql` reaches `least`."""
    with closing(pyrqlite.connect(f"http://{hosts(cluster)}", autocommit=True)) as connection:
        wait_until(
            lambda: connection.execute(sql).fetchall()[0][0] >= least,
            what=f"{sql} gives {least}",
            seconds=TIMEOUT,
        )


def rows_of_all_nodes(cluster: RqlitedCluster, sql: str) -> list[tuple[Any, ...]]:
    """Wait until every table, including the driver's, matches on all nodes, then run `sql`."""
    tables = rows(cluster.leader(), "SELECT name FROM sqlite_master WHERE type = 'table'")

    def contents(node: RqlitedNode) -> str:
        return repr([rows(node, f'SELECT * FROM "{name}"') for (name,) in tables])

    wait_until(lambda: len(set(map(contents, cluster.nodes))) == 1, what="the nodes agree")
    return rows(cluster.leader(), sql)
