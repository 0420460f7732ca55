"""The client loses its route to the leader, or never had a route."""

import threading
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import IntegrityError, OutcomeUnknownError
from pyrqlite._database.state.database import forget_clusters
from pyrqlite.connection import Connection
from tests.cluster.failover.clusters import Wired
from tests.support.fault_clients import Clients, check, connection_factory, write
from tests.support.rqlited import NodeOptions, RqlitedCluster, running_cluster, wait_until
from tests.support.servers import Start

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "once"])
def test_clients_without_route_to_leader(wired_cluster: Wired, exactly_once: bool) -> None:
    """Followers forward the requests until the leader is reachable again."""
    clients = Clients(wired_cluster.connecting(exactly_once=exactly_once), write)
    leader = wired_cluster.cluster.leader()
    wire = wired_cluster.wire(leader)
    with clients.working():
        clients.wait(5)
        wire.cut()
        clients.wait(15)
        clients.inject_fault(wire.repair, then=5)
    clients.tally.show_errors()
    check(connection_factory(wired_cluster.cluster.hosts, timeout=30.0), clients.tally)
    if exactly_once:
        assert not clients.tally.ambiguous
    print(clients.tally.summary(f"no way to the leader{', exactly once' * exactly_once}"))


class TestLateAttempt:
    """An abandoned attempt reaches the server after its retry."""

    TABLE = "CREATE TABLE late (id INTEGER PRIMARY KEY, n INTEGER)"
    INSERT = "INSERT INTO late VALUES (1, 1)"

    def start(self, connection: Connection) -> tuple[threading.Thread, list[object]]:
        outcomes: list[object] = []

        def insert() -> None:
            try:
                outcomes.append(connection.execute(self.INSERT).rowcount)
            except pyrqlite.Error as error:
                outcomes.append(type(error))

        thread = threading.Thread(target=insert)
        thread.start()
        return thread, outcomes

    @pytest.mark.parametrize("exactly_once", [True, False], ids=["once", "plain"])
    def test_late_attempt_after_failed_retry(
        self, wired_cluster: Wired, exactly_once: bool
    ) -> None:
        """Another client's row makes the retry fail, and is deleted before the first attempt arrives."""
        with closing(connection_factory(wired_cluster.cluster.hosts, timeout=30.0)()) as other:
            for _ in range(3):
                self.try_once(wired_cluster, other, exactly_once=exactly_once)

    def try_once(self, wired_cluster: Wired, other: Connection, *, exactly_once: bool) -> None:
        forget_clusters()  # otherwise the driver would still avoid the previous round's relay
        leader = wired_cluster.cluster.leader()
        wire = wired_cluster.wire(leader)
        other.executescript(f"DROP TABLE IF EXISTS late; {self.TABLE}")
        with closing(
            wired_cluster.connecting(exactly_once=exactly_once, timeout=0.9)()
        ) as connection:
            connection.execute("DELETE FROM late")
            wire.cut()
            thread, outcomes = self.start(connection)
            assert wire.held.wait(20)
            other.execute("INSERT INTO late VALUES (1, 99)")
            thread.join(60)
        assert outcomes == [IntegrityError if exactly_once else OutcomeUnknownError]
        other.execute("DELETE FROM late")
        before = leader.status("store.raft.applied_index")
        wire.repair()
        # The late attempt becomes a Raft entry whether or not it succeeds.
        wait_until(
            lambda: leader.status("store.raft.applied_index") > before,
            what="the late attempt has arrived",
        )
        rows = other.execute("SELECT n FROM late", level="strong").fetchall()
        # A write reported as failed must not be applied. Here, a write with an unknown outcome is.
        assert rows == ([] if exactly_once else [(1,)])

    def test_late_attempt_after_successful_retry(self, wired_cluster: Wired) -> None:
        leader = wired_cluster.cluster.leader()
        wire = wired_cluster.wire(leader)
        with (
            closing(connection_factory(wired_cluster.cluster.hosts, timeout=30.0)()) as other,
            closing(wired_cluster.connecting(exactly_once=True)()) as connection,
        ):
            other.executescript("DROP TABLE IF EXISTS late; CREATE TABLE late (id, n)")
            connection.execute("DELETE FROM late")
            wire.cut()
            thread, outcomes = self.start(connection)
            assert wire.held.wait(20)
            thread.join(60)
            assert outcomes == [1]
            wire.repair()
            connection.execute("INSERT INTO late VALUES (2, 2)")
            rows = other.execute("SELECT id FROM late ORDER BY id", level="strong").fetchall()
            assert rows == [(1,), (2,)]


@pytest.fixture(scope="module")
def hidden_cluster(start_for_module: Start) -> RqlitedCluster:
    # Nothing listens on the discard port, and privileged ports are never assigned automatically.
    options = NodeOptions(raft_timeout="500ms", extra=("-http-adv-addr", "127.0.0.1:9"))
    return start_for_module(running_cluster, "hidden", options=options)


class TestUnreachableAdvertisedAddresses:
    """The nodes advertise addresses that the client cannot reach, as behind NAT or in Kubernetes."""

    @pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "once"])
    def test_requests_go_through_a_follower(
        self, hidden_cluster: RqlitedCluster, exactly_once: bool
    ) -> None:
        follower = hidden_cluster.followers()[0]
        connect = connection_factory([follower.http_address], exactly_once=exactly_once)
        with closing(connect()) as connection:
            connection.execute("DROP TABLE IF EXISTS t")
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY)")
            for number in range(5):
                connection.execute("INSERT INTO t VALUES (?)", (number,))
            with pytest.raises(IntegrityError):
                connection.execute("INSERT INTO t VALUES (1)")
            count = "SELECT count(*) FROM t"
            for level in ("weak", "linearizable", "strong", "auto"):
                assert connection.execute(count, level=level).fetchone() == (5,)
            wait_until(
                lambda: connection.execute(count, level="none").fetchone() == (5,),
                what="the follower has it all",
            )
            connection.isolation_level = "SERIALIZABLE"
            assert connection.execute("SELECT max(a) FROM t").fetchone() == (4,)
            connection.execute("INSERT INTO t VALUES (5)")
            connection.commit()
            assert connection._session.cluster.nodes.proxy is not None
        with closing(connection_factory([hidden_cluster.leader().http_address])()) as other:
            assert other.execute("SELECT count(*) FROM t").fetchone() == (6,)

    def test_discovery_keeps_working_address(self, hidden_cluster: RqlitedCluster) -> None:
        leader = hidden_cluster.leader()
        with closing(connection_factory([leader.http_address])()) as connection:
            known = connection._session.cluster
            known.next_update = 0.0
            assert connection.execute("SELECT 1").fetchone() == (1,)
            assert [node.netloc for node in known.nodes.known] == [leader.http_address]
            assert connection.execute("SELECT 1", level="none").fetchone() == (1,)
