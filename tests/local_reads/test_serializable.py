"""Random transactions that read the files of three nodes, most of them followers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyrqlite import Connection
from pyrqlite._database import leases
from pyrqlite._replica import file_reader
from tests.support.rqlited import RqlitedCluster
from tests.transactions import workload
from tests.transactions.clients import connecting
from tests.transactions.histories import check

pytestmark = pytest.mark.slow

CLIENTS = 6


@pytest.fixture
def connections(rqlited_cluster: RqlitedCluster) -> Iterator[list[Connection]]:
    """The last one applies each statement at once, and reads no file."""
    opened: list[Connection] = []
    for number in range(CLIENTS):
        node = rqlited_cluster.nodes[number % 3]
        connecting(node.url, opened)(local=node.status("store.sqlite3.path"))
    connecting(rqlited_cluster.urls[0], opened)(autocommit=True)
    yield opened
    for connection in opened:
        connection.rollback()
        connection.close()


@pytest.mark.parametrize("seed", range(3))
def test_is_serializable(
    seed: int, connections: list[Connection], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        leases, "_OPTIONAL_SECONDS", -1.0
    )  # who waits for a lock would keep the others from going on
    *opened, other = connections
    workload.create(other)
    files = [file_reader.acquire(each.options.local or "") for each in opened]
    before = sum(file.answers for file in files)
    running = workload.clients(opened, seed, workload.OPERATIONS, 15)
    workload.interleave(running, seed)
    history = workload.history_of(running)
    assert check(history, workload.final(other), late_reads=True)
    assert sum(transaction.committed for transaction in history) >= 15
    assert sum(file.answers for file in files) > before
    for file in files:
        file_reader.release(file)
