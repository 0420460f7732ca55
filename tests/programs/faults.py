"""Kill and freeze the workers of a queue, and the leaders of their cluster, while there are jobs to do."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any
from urllib.parse import urlencode

import pyrqlite
from tests.programs.conftest import TIMEOUT, Process
from tests.support.rqlited import RqlitedCluster, RqlitedNode, wait_until

WORKERS = 8
BATCH = 40  # jobs for each fault


def hosts(cluster: RqlitedCluster) -> str:
    """Return the addresses of all nodes, with commas between them."""
    return ",".join(node.http_address for node in cluster.nodes)


def work_through_faults(
    cluster: RqlitedCluster,
    workers: Sequence[Process],
    add: Callable[[range], Process],
    taken: str,
) -> range:
    """Cause each fault during a batch of jobs, and mend it only after the batch. Return the numbers of all jobs.

    `add` starts a process that adds the jobs with these numbers. The query `taken` counts the claimed jobs.
    The first worker is killed, and the second is frozen for a while.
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
    """Wait until a query gives at least this number."""
    with closing(pyrqlite.connect(f"http://{hosts(cluster)}", autocommit=True)) as connection:
        wait_until(
            lambda: connection.execute(sql).fetchall()[0][0] >= least,
            what=f"{sql} gives {least}",
            seconds=TIMEOUT,
        )


def rows_of_all_nodes(cluster: RqlitedCluster, sql: str) -> list[Any]:
    """Wait until all nodes have the same rows in all tables, those of the driver too. Then run a query."""
    tables = _own_rows(cluster.leader(), "SELECT name FROM sqlite_master WHERE type = 'table'")

    def contents(node: RqlitedNode) -> str:
        return repr([_own_rows(node, f'SELECT * FROM "{name}"') for (name,) in tables])

    wait_until(lambda: len({*map(contents, cluster.nodes)}) == 1, what="the nodes agree")
    return _own_rows(cluster.leader(), sql)


def _own_rows(node: RqlitedNode, sql: str) -> list[Any]:
    [result] = node.send("GET", f"/db/query?level=none&{urlencode({'q': sql})}").json["results"]
    assert "error" not in result, result
    return [*result.get("values", ())]
