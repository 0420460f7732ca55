"""After all nodes crash, no process reads old data from a leader that is replaying its log."""

import multiprocessing
from contextlib import ExitStack, closing, suppress
from functools import cache
from pathlib import Path

import pytest

import pyrqlite
from tests.support.node_contents import snapshot, wait_for_replication
from tests.support.reverse_proxies import needs_haproxy
from tests.support.rqlited import wait_until
from tests.support.secured import SecuredCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SECONDS = 90.0
SCHEMA = """
    CREATE TABLE invoice (id INTEGER PRIMARY KEY, state TEXT);
    CREATE TABLE note (n);
    INSERT INTO invoice VALUES (1, 'open');
"""
# A count needs no schema. Loading the schema would wait for the replay, and hide a stale read.
COUNT_PAID = "SELECT count(*) FROM invoice WHERE state = 'paid'"
# Stands for the thousands of small writes since the last snapshot.
BACKLOG = """
    WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 1000000)
    INSERT INTO note SELECT max(i) FROM n
"""


@cache
def connection_of_process(url: str) -> pyrqlite.Connection:
    return pyrqlite.connect(url, autocommit=True)


def connect(url: str) -> None:
    connection_of_process(url)


def create_invoice(url: str) -> None:
    connection_of_process(url).executescript(SCHEMA)


def read(url: str) -> set[int]:
    return {count for (count,) in connection_of_process(url).execute(COUNT_PAID)}


def keep_reading(url: str, stop_file: Path) -> set[int]:
    """Return all the counts that were read until `stop_file` appeared."""
    counts = set()

    def poll() -> bool:
        # The outage may last longer than the driver retries.
        with suppress(pyrqlite.NoLeaderError, pyrqlite.UnreachableError):
            counts.update(read(url))
        return stop_file.exists()

    wait_until(poll, what="the test stops the reader", seconds=SECONDS)
    return counts | read(url)


@pytest.mark.parametrize(
    ("cluster", "route"),
    [
        ("tls-fk", "all"),
        pytest.param("mtls-no-fk", "haproxy-only", marks=needs_haproxy),
    ],
    indirect=["cluster"],
)
def test_paid_invoice_stays_paid(cluster: SecuredCluster, route: str, tmp_path: Path) -> None:
    url = cluster.url(route)
    stop_file = tmp_path / "stop"

    with ExitStack() as stack:
        context = multiprocessing.get_context("spawn")
        new, idle, read_only = (stack.enter_context(context.Pool(1)) for _ in range(3))

        # Finish the imports now, or this process could miss the replay. Connecting sends nothing.
        new.apply(connect, (url,))
        idle.apply(create_invoice, (url,))
        assert idle.apply(read, (url,)) == {0}

        # With a snapshot, the restarted nodes have the open invoice from the start.
        wait_for_replication(cluster)
        for node in cluster.nodes:
            snapshot(node)

        with closing(pyrqlite.connect(cluster.url(), autocommit=True)) as connection:
            connection.execute(BACKLOG)
            connection.execute("UPDATE invoice SET state = 'paid'")

        assert read_only.apply(read, (url,)) == {1}
        polled = read_only.apply_async(keep_reading, (url, stop_file))

        cluster.stop()
        for node in cluster.nodes:
            node.spawn()
        for node in cluster.nodes:
            node.wait_ready()

        pending = {
            "new": new.apply_async(read, (url,)),
            "idle": idle.apply_async(read, (url,)),
        }
        seen = {name: result.get(SECONDS) for name, result in pending.items()}
        stop_file.touch()
        seen["read-only"] = polled.get(SECONDS)

    assert seen == {name: {1} for name in seen}
