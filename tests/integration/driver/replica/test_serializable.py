"""Transactions stay serializable with a replica, even while other drivers write.

Set REPLICA_WRITES=1000 for a longer stress test.
"""

import json
import os
import random
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from tests.integration.driver.replica.worker import (
    BUSY_ACCOUNTS,
    TOTAL,
    create_tables,
    run_transactions,
    start_workers,
)
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.plain_http import send_once
from tests.support.replica_sites import ROWS, Site, from_replica
from tests.support.rqlited import NodeOptions, wait_until
from tests.support.servers import ClusterFactory

WRITES = int(os.environ.get("REPLICA_WRITES", "40"))


def test_a_commit_notices_a_restore(site: Site) -> None:
    """No version in the restored database is newer than the replica."""
    backup = send_once(site.url, "GET", "/db/backup").body
    site.writer.execute("UPDATE t SET n = 1")
    site.warm()
    connection = site.connect(autocommit=False, freshness="1h")
    send_once(site.url, "POST", "/db/load", backup)
    assert query(connection, "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n") == [(2,)]
    with pytest.raises(pyrqlite.SerializationError):
        connection.commit()
    assert query(site.writer, ROWS) == [(1, 0)]


@pytest.mark.parametrize(
    ("begin", "sql"),
    [
        ("BEGIN", "INSERT INTO t VALUES (1, 0) RETURNING n + 2"),
        ("BEGIN", "UPDATE t SET n = 1 WHERE id = 2 RETURNING id"),
        ("BEGIN IMMEDIATE", "SELECT id FROM t"),
    ],
)
def test_leader_confirms_errors_and_serves_reads_under_a_lock(
    site: Site, begin: str, sql: str
) -> None:
    connection, _ = site.warm()
    site.without_driver("UPDATE t SET id = 2")
    assert query(connection, ROWS) == [(1, 0)]
    connection.execute(begin)
    connection._session.polled_after = 0.0  # as if the write had come after the poll of the BEGIN
    assert query(connection, sql) == [(2,)]
    connection.commit()


@pytest.mark.slow
@pytest.mark.cluster
def test_eight_processes(cluster_factory: ClusterFactory, tmp_path: Path) -> None:
    cluster = cluster_factory(options=NodeOptions(foreign_keys=True, raft_timeout="5s"))
    url, path = "http://" + ",".join(cluster.hosts), tmp_path / "r.db"
    with ExitStack() as stack:
        connection = stack.enter_context(closing(pyrqlite.connect(url, autocommit=True)))
        create_tables(connection)
        reader = stack.enter_context(closing(pyrqlite.connect(url, autocommit=True, replica=path)))
        from_replica(reader, TOTAL)
        workers = start_workers(stack, run_transactions, url, path)
        for _ in range(WRITES):
            writes = [
                "UPDATE counter SET n = n + 1 WHERE id = 0",
                f"UPDATE account SET n = n + 1 WHERE id = {random.randrange(BUSY_ACCOUNTS)}",
                f"UPDATE account SET n = n - 1 WHERE id = {random.randrange(BUSY_ACCOUNTS)}",
            ]
            cluster.nodes[0].send("POST", "/db/execute?transaction", json.dumps(writes).encode())
            [(before,)] = query(connection, TOTAL)
            wait_until(
                lambda: query(connection, TOTAL)[0][0] > before,  # noqa: B023
                what="a worker commits",
                seconds=120,
            )
        seen = sum(
            (Counter(json.loads(process.communicate()[0])) for process in workers), Counter[str]()
        )
        print(seen)
        assert not seen["impossible"]
        assert seen["replica reads"]
        assert from_replica(reader, TOTAL) == [(seen["increment"] + WRITES,)]
        assert from_replica(reader, "SELECT sum(n) FROM account") == [(0,)]
        assert len(from_replica(reader, "SELECT DISTINCT ward FROM doctor WHERE on_duty")) == 2


@pytest.mark.parametrize("level", [None, "weak"])
def test_a_commit_notices_a_restore_after_the_download(
    level: Any, site: Site, fake_clock: FakeClock
) -> None:
    """The restore undoes only another driver's write, so the watermark does not reveal it."""
    site.writer.execute("CREATE TABLE visit (n)")
    other, _ = site.warm()
    backup = send_once(site.url, "GET", "/db/backup").body
    site.without_driver("UPDATE t SET n = 1")
    site.assert_same(other)
    connection = site.connect(autocommit=False)
    assert connection.execute(ROWS, level=level).fetchall() == [(1, 1)]
    send_once(site.url, "POST", "/db/load", backup)
    site.without_driver("INSERT INTO visit VALUES (1), (2), (3)")
    fake_clock.advance(1)
    site.assert_same(other)
    with pytest.raises(pyrqlite.SerializationError), connection:
        connection.execute("UPDATE t SET n = 2 WHERE id = 1")
