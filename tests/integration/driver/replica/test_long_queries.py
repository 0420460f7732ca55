"""Replica queries never fall back for being slow in a snapshot or at level `none`."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import apsw
import pytest

from pyrqlite import OperationalError, aio
from pyrqlite._replica import replica_reader, replica_snapshot
from pyrqlite._replica.replica_snapshot import ReplicaSnapshot
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests
from tests.support.replica_sites import (
    ROWS,
    Site,
    from_replica,
    poll_next,
    replica_of,
    without_polls,
)
from tests.support.rqlited import wait_until

LONG = (
    "WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < ?) "
    "SELECT max(i + n) FROM t, c"
)


@pytest.fixture(autouse=True)
def no_time(long_timeouts: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every replica query exceed its time limit at the first check."""
    monkeypatch.setattr(replica_reader, "_STEPS", 20_000)
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS", -1)
    monkeypatch.setattr(replica_reader, "_MAX_SECONDS_IN_LOOP", -1)


@pytest.fixture
def unstopped(monkeypatch: pytest.MonkeyPatch) -> list[ReplicaSnapshot]:
    """Hold background queries until they are told to stop. List those not yet interrupted."""
    snapshots = []
    run_query = ReplicaSnapshot._query_without_limit

    def hold(snapshot: ReplicaSnapshot, *arguments: Any) -> object:
        snapshots.append(snapshot)
        wait_until(lambda: snapshot._is_closing, seconds=10, what="the query is told to stop")
        try:
            return run_query(snapshot, *arguments)
        except apsw.InterruptError:
            snapshots.remove(snapshot)
            raise

    monkeypatch.setattr(replica_snapshot, "_STEPS_IN_THREAD", 1000)
    monkeypatch.setattr(ReplicaSnapshot, "_query_without_limit", hold)
    return snapshots


def is_running() -> bool:
    return any(thread.name == "pyrqlite query" for thread in threading.enumerate())


def test_slow_query_in_snapshot_stays_on_replica(site: Site, io_mode: IOMode) -> None:
    other, _ = site.warm()
    connection = site.connect(io_mode.connect)
    assert query(connection, LONG, 9000) == [(9000,)]  # from a node
    with connection.transaction():
        assert query(connection, LONG, 9000) == [(9000,)]
        other.execute("UPDATE t SET n = 1")
        from_replica(other)
        sent = count_requests(connection)
        assert query(connection, f"{LONG} LIMIT 1", 9000) == [(9000,)]
        assert query(connection, ROWS) == [(1, 0)]
    assert sent.paths == []


@pytest.mark.parametrize("autocommit", [True, False])
def test_slow_query_works_offline(tmp_path: Path, io_mode: IOMode, autocommit: bool) -> None:
    with EmbeddedServer(None, Options()) as server:
        site = Site(server.url, tmp_path)
        site.warm()
        connection = site.connect(io_mode.connect, level="none", autocommit=autocommit, deadline=10)
        query(connection, ROWS)
    with site:
        assert [query(connection, LONG, 9000) for _ in range(2)] == [[(9000,)]] * 2
        assert not replica_of(connection).reader.has_snapshots()
        connection.commit()


def test_slow_query_at_level_none_waits_for_poll(site: Site) -> None:
    """The poll may reveal that there is no node to fall back to."""
    connection, sent = site.warm(level="none")
    for _ in range(2):
        poll_next(connection)
        assert query(connection, LONG, 9000) == [(9000,)]
    assert without_polls(sent) == []


def test_deadline_stops_query(site: Site, unstopped: list[ReplicaSnapshot]) -> None:
    site.warm()
    connection = site.connect(level="none", deadline=0.2)
    with pytest.raises(OperationalError, match="deadline"):
        query(connection, LONG, 9000)
    wait_until(lambda: not is_running(), what="the query stops")
    assert not unstopped


def test_query_is_cancellable_and_does_not_block_loop(
    site: Site, unstopped: list[ReplicaSnapshot]
) -> None:
    async def main() -> None:
        async with aio.connect(site.url, replica=site.path, autocommit=True) as connection:
            await connection.execute("BEGIN")
            task = asyncio.ensure_future(connection.execute(LONG, (9000,)))
            await asyncio.to_thread(wait_until, lambda: bool(unstopped), what="the query runs")
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            wait_until(lambda: not is_running(), what="the query stops")
            assert not unstopped
            assert await (await connection.execute(ROWS)).fetchall() == [(1, 0)]

    site.warm()
    asyncio.run(main())
