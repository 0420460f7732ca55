"""Eight processes share a replica through a migration and a killed leader.

With REPLICA_FAULT_ROUNDS=50 in the environment, each worker does 50 rounds before the kill and 50 after it.
"""

import json
import os
from collections.abc import Callable
from contextlib import ExitStack, closing
from math import inf
from pathlib import Path

import apsw
import pytest

import pyrqlite
from pyrqlite._replica.lock_file import LockFile
from tests.integration.driver.replica.worker import (
    WORKERS,
    create_tables,
    start_workers,
    write_and_read,
)
from tests.support.clients import query
from tests.support.replica_sites import from_replica
from tests.support.rqlited import NodeOptions, wait_until
from tests.support.servers import ClusterFactory

pytestmark = pytest.mark.slow

ROUNDS = int(os.environ.get("REPLICA_FAULT_ROUNDS", "1"))


def test_fault_injection(cluster_factory: ClusterFactory, tmp_path: Path) -> None:
    cluster = cluster_factory(options=NodeOptions(foreign_keys=True, raft_timeout="1s"))
    urls, path = (
        "http://" + ",".join(cluster.hosts),
        tmp_path / "r.db",
    )
    connection = pyrqlite.connect(urls, autocommit=True)
    create_tables(connection)
    lock_file = LockFile(str(path))

    def wait_for(condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            assert all(process.poll() is None for process in workers)
            return condition()

        wait_until(holds, what=what, seconds=240 * ROUNDS)

    def is_downloaded() -> bool:
        state = lock_file.read()
        return state.downloaded_at > -inf and not state.needs_download

    def wait_for_rounds() -> None:
        # A worker increments its counter at the start of a round.
        sql = "SELECT id, n FROM counter WHERE id > 0"
        before = dict(query(connection, sql))
        wait_for(
            lambda: all(n > before[worker] + ROUNDS for worker, n in query(connection, sql)),
            "each worker writes and reads",
        )

    with ExitStack() as stack:
        workers = start_workers(stack, write_and_read, urls, path)
        wait_for(is_downloaded, "the workers download the database")
        connection.execute("ALTER TABLE account ADD COLUMN note TEXT DEFAULT 'new'")
        wait_for(lambda: has_note(path), "the replica has the new column")
        wait_for_rounds()
        cluster.leader().kill()
        wait_for_rounds()
        outputs = [process.communicate()[0] for process in workers]
    assert [process.returncode for process in workers] == [0] * WORKERS
    seen = [json.loads(output) for output in outputs]
    print(*seen, sep="\n")
    for counts in seen:
        assert counts["own write missing"] == counts["back in time"] == counts["torn"] == 0
        assert counts["replica reads"]
    with closing(pyrqlite.connect(urls, autocommit=True, replica=path)) as reader:
        for sql in ("SELECT * FROM account ORDER BY id", "SELECT * FROM counter ORDER BY id"):
            assert from_replica(reader, sql) == query(connection, sql)
    increments = sum(counts["increments"] for counts in seen)
    assert query(connection, "SELECT n FROM counter WHERE id = 0") == [(increments,)]
    connection.close()


def has_note(path: Path) -> bool:
    with closing(apsw.Connection(str(path), apsw.SQLITE_OPEN_READONLY)) as file:
        file.set_busy_timeout(10_000)
        return "note" in str(file.pragma("table_info", "account"))
