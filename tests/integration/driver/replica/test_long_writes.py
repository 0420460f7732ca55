"""Reads continue during a long write, and while the replica's polls are held up."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest

from pyrqlite import Connection, OutcomeUnknownError
from pyrqlite._database.state import read_your_writes
from pyrqlite._database.state.read_your_writes import OwnWrites
from pyrqlite._replica import log_applier, replica_reads
from pyrqlite._transport.sans_io import Request, Response, ResponseLost, Transport
from pyrqlite.node import Node
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.replica_sites import Site, from_replica, replica_of
from tests.support.rqlited import NodeOptions, wait_until
from tests.support.servers import ClusterFactory

READ = "SELECT n FROM t WHERE id = 1"
AT_NODE = "SELECT n FROM t WHERE sqlite_version() > ''"
WRITE = "UPDATE t SET n = n + 1"


class BusyLeader:
    """A transport that holds up polls and times out linearizable reads, as a long write does.

    A strong read would wait for the write. Here it is only recorded in `levels`.
    """

    def __init__(self, inner: Transport) -> None:
        self.inner, self.ended = inner, threading.Event()
        self.levels: list[object] = []
        self.loses_next_response = False
        # The next write times out, and is applied only once a strong read waits for it.
        self.queues_next_write = False
        self._queued: list[Request] = []
        self.holds_up_polls = True
        self.has_new_entry = threading.Event()

    def send(self, node: Node, request: Request) -> Response:
        if request.background is not None and request.parameters.get("level") == "strong":
            self.has_new_entry.set()
            return self.inner.send(node, request)
        if self.holds_up_polls and threading.current_thread().name == "pyrqlite file":
            self.ended.wait()
            return self.inner.send(node, request)

        if self.queues_next_write and request.path != "/db/query":
            self.queues_next_write = False
            self._queued.append(request)
            raise ResponseLost("timed out")
        if self._queued and request.parameters.get("level") == "strong":
            self.inner.send(node, self._queued.pop())

        response = self.inner.send(node, request)
        if self.loses_next_response:
            self.loses_next_response = False
            raise ResponseLost("timed out")
        if request.path == "/db/query":
            self.levels.append(request.parameters.get("level", "weak"))
            if self.levels[-1] == "linearizable":
                return response._replace(body=b'{"error":"index 9: timeout waiting for fsm"}')
        return response

    def close(self) -> None:
        self.inner.close()


@contextmanager
def long_write(connection: Connection) -> Iterator[BusyLeader]:
    connection.execute(READ, level="weak")  # confirms the writes that set up the test
    sent = count_requests(connection)
    leader = BusyLeader(sent.inner)
    with (
        mock.patch.object(replica_reads, "WAIT_SECONDS", 0.01),
        mock.patch.object(sent, "inner", leader),
    ):
        try:
            yield leader
        finally:
            leader.ended.set()


@contextmanager
def answering_polls(connection: Connection) -> Iterator[BusyLeader]:
    """Like `long_write`, but treat polls like other reads, and let reads wait for them."""
    sent = count_requests(connection)
    leader = BusyLeader(sent.inner)
    leader.holds_up_polls = False
    with mock.patch.object(sent, "inner", leader):
        yield leader


def in_new_scope(connection: Connection, sql: str = READ) -> object:
    connection.rollback()
    return query(connection, sql)[0][0]


@pytest.mark.parametrize("autocommit", [True, False])
def test_reads_continue(site: Site, autocommit: bool) -> None:
    connection, _ = site.warm()
    connection.autocommit = autocommit
    site.without_driver(WRITE)
    with long_write(connection) as leader:
        assert [in_new_scope(connection), in_new_scope(connection)] == [1, 1]
        connection.commit()
    assert set(leader.levels) == {"weak"}
    assert from_replica(connection, READ) == [(1,)]


@pytest.mark.parametrize("has_proxy", [False, True])
def test_polls_do_not_wait(site: Site, has_proxy: bool) -> None:
    connection, _ = site.warm()
    if has_proxy:
        nodes = connection._session.cluster.nodes
        nodes.set_proxy(nodes.known[0], None)
        query(connection, AT_NODE)  # behind a proxy from the start, the download would confirm it
    connection.execute(WRITE)
    assert in_new_scope(connection) == 1

    site.without_driver(WRITE)
    hits = replica_of(connection).reader.hits
    with answering_polls(connection) as leader:
        assert in_new_scope(connection) == 2
    assert replica_of(connection).reader.hits == hits + 1
    assert set(leader.levels) == {"linearizable", "weak"}


def test_held_up_poll_adds_a_raft_entry(site: Site) -> None:
    """Only an entry ends the delay that follows a membership change."""
    connection, _ = site.warm()
    with answering_polls(connection) as leader:
        assert [in_new_scope(connection), in_new_scope(connection)] == [0, 0]
        assert leader.has_new_entry.wait(60)


def test_first_download_is_not_awaited(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OwnWrites, "has_any", False)
    connection = site.connect()
    has_read = threading.Event()

    def download_later(*_: object) -> Iterator[None]:
        has_read.wait()
        yield from ()

    monkeypatch.setattr(log_applier, "download", download_later)
    with answering_polls(connection) as leader:
        try:
            assert in_new_scope(connection) == 0
            assert "needs a download" in (replica_of(connection).problem or "")
        finally:
            has_read.set()
    assert "strong" not in leader.levels


def test_poll_waits_for_own_write_with_unknown_outcome(site: Site) -> None:
    connection, _ = site.warm(exactly_once=False)
    connection.execute(WRITE)
    neighbour, _ = site.warm(process=1)
    with answering_polls(connection) as leader:
        leader.loses_next_response = True
        with pytest.raises(OutcomeUnknownError):
            connection.execute(WRITE)
        assert in_new_scope(neighbour) == 2  # this poll might not have waited
        assert in_new_scope(connection) == 2
    assert "strong" in leader.levels


def test_no_poll_is_shared_while_own_write_may_be_queued(site: Site) -> None:
    connection, _ = site.warm(exactly_once=False)
    connection.execute(WRITE)
    neighbour, _ = site.warm(process=1)
    neighbour._session.database.own_writes = None  # a real process would not know of the write
    assert in_new_scope(connection) == 1

    mark = replica_of(connection).mark
    refresh = mark.refresh
    seen_by_neighbour = []

    def refresh_after_other_poll() -> bytes:
        """Let the neighbour poll once this round has begun, so that its poll is recent enough."""
        if not seen_by_neighbour:
            seen_by_neighbour.append(in_new_scope(neighbour))
        return refresh()

    with answering_polls(connection) as leader:
        leader.queues_next_write = True
        with pytest.raises(OutcomeUnknownError):
            connection.execute(WRITE)
        with mock.patch.object(mark, "refresh", refresh_after_other_poll):
            assert in_new_scope(connection) == 2
    assert seen_by_neighbour == [1]


def test_read_does_not_reload_an_expired_schema(site: Site, fake_clock: FakeClock) -> None:
    connection, _ = site.warm()
    with long_write(connection) as leader:
        fake_clock.advance(61)
        assert in_new_scope(connection) == 0
    assert set(leader.levels) == {"weak"}


@pytest.mark.parametrize("autocommit", [True, False])
def test_schema_refresh_does_not_wait(site: Site, autocommit: bool) -> None:
    connection = site.connect(replica=None)
    with long_write(connection) as leader:
        connection.autocommit = autocommit
        connection._session.database.expire_schema()  # a few reads can do without an aged schema
        assert [in_new_scope(connection), in_new_scope(connection)] == [0, 0]
    assert leader.levels[0] == "linearizable"
    assert set(leader.levels[1:]) == {"weak"}


@pytest.mark.parametrize("autocommit", [True, False])
def test_new_process_does_not_wait(
    site: Site, monkeypatch: pytest.MonkeyPatch, autocommit: bool
) -> None:
    # A new process has written nothing, and has no schema.
    monkeypatch.setattr(read_your_writes, "_last_writes", read_your_writes.LastWrites())
    connection = site.connect(replica=None, autocommit=autocommit, process=1)
    sent = count_requests(connection)
    leader = BusyLeader(sent.inner)

    with mock.patch.object(sent, "inner", leader):
        assert in_new_scope(connection) == 0
    assert leader.levels[0] == "linearizable"
    assert "strong" not in leader.levels


def test_reload_after_a_schema_change_does_not_wait(site: Site) -> None:
    connection = site.connect(replica=None)
    with long_write(connection) as leader:
        site.without_driver("ALTER TABLE t ADD COLUMN added INTEGER DEFAULT 7")
        connection.autocommit = False
        assert in_new_scope(connection) == 0
        assert in_new_scope(connection, "SELECT added FROM t") == 7
    assert set(leader.levels) == {"linearizable", "weak"}


def test_query_that_the_replica_cannot_serve(site: Site) -> None:
    connection, _ = site.warm()
    with long_write(connection) as leader:
        assert in_new_scope(connection, AT_NODE) == 0
    assert leader.levels == ["linearizable", "weak"]


def test_reads_check_the_leader_after_a_failed_request(site: Site) -> None:
    connection, _ = site.warm()
    # A process that has written would wait in any case, to see its own writes.
    with (
        mock.patch.object(OwnWrites, "has_any", False),
        long_write(connection) as leader,
    ):
        leader.loses_next_response = True
        assert [in_new_scope(connection), in_new_scope(connection)] == [0, 0]

    # The first read is confirmed after its failure, and the second replaces a poll.
    assert leader.levels == ["weak", "linearizable", "weak", "linearizable", "weak"]


@pytest.mark.parametrize("has_replica", [True, False])
def test_read_waits_for_own_write_with_unknown_outcome(site: Site, has_replica: bool) -> None:
    connection = (
        site.warm(exactly_once=False)[0]
        if has_replica
        else site.connect(replica=None, exactly_once=False)
    )
    connection.execute(WRITE)
    with long_write(connection) as leader:
        leader.loses_next_response = True
        with pytest.raises(OutcomeUnknownError):
            connection.execute(WRITE)
        assert connection.execute(READ, level="none").fetchall()
        assert "strong" not in leader.levels
        assert in_new_scope(connection) == 2
    assert leader.levels[-1] == "strong"


@pytest.mark.slow
@pytest.mark.parametrize("foreign_keys", [False, True])
@pytest.mark.parametrize("seen_by", ["own write", "replica", "node"])
def test_stale_leader_cannot_take_reads_back_in_time(
    cluster_factory: ClusterFactory, tmp_path: Path, seen_by: str, foreign_keys: bool
) -> None:
    """A node that has left the cluster answers weak reads, like a deposed leader behind a proxy."""
    cluster = cluster_factory(options=NodeOptions(foreign_keys=foreign_keys, raft_timeout="2s"))
    leader, stale = cluster.leader(), cluster.followers()[0]
    with Site(leader.url, tmp_path) as site:
        connection, sent = site.warm()
        index = leader.status("store.db_applied_index")
        wait_until(lambda: stale.status("store.db_applied_index") >= index, what="replication")
        leader.send("DELETE", "/remove", json.dumps({"id": stale.status("store.node_id")}).encode())
        wait_until(lambda: not stale.status("store.leader")["addr"], what="the node has left")
        if seen_by == "replica":
            site.without_driver(WRITE)
            assert in_new_scope(connection) == 1
        send = sent.send

        def answer_from_stale_node(node: Node, request: Request) -> Response:
            response = send(node, request)
            if request.parameters.get("level") != "weak":
                return response
            return response._replace(
                body=stale.send("POST", "/db/query?level=none", request.body).body
            )

        if seen_by != "own write":
            connection._session.database.own_writes = None  # as in a process that only reads
        with long_write(connection) as busy:
            if seen_by == "own write":
                connection.execute(WRITE)
            elif seen_by == "node":
                site.without_driver(WRITE)
                assert in_new_scope(connection) == 1
            busy.levels.clear()
            with mock.patch.object(sent, "send", answer_from_stale_node):
                assert in_new_scope(connection) == 1
        assert (busy.levels[0], busy.levels[-1]) == ("weak", "strong")
