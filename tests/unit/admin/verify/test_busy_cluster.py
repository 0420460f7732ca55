"""`verify` on a busy cluster: replication lag, concurrent writes and node failures."""

import json
from collections.abc import Callable

import pytest

from pyrqlite import AccessDeniedError, OperationalError, ProgrammingError
from pyrqlite._transport.sans_io import Request, Response, ResponseLost
from pyrqlite.admin import verify
from tests.unit.admin.verify.fake import Event, FakeCluster, FakeNode, summarize_rows

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)"
When = Callable[[FakeNode, Request], bool]


def is_read(node: FakeNode, request: Request) -> bool:
    """Return whether the request reads rows of table `t` from one node."""
    return "level=none" in request.target and b'FROM \\"t\\"' in (request.body or b"")


def is_read_of_copy(node: FakeNode, request: Request) -> bool:
    return "level=none" in request.target and b"FROM _pyrqlite_verify_" in (request.body or b"")


def each_time(cluster: FakeCluster, when: When, do: Callable[[int], object]) -> Event:
    """Call `do` with a running number before each request for which `when` holds."""
    count = 0

    def event(node: FakeNode, request: Request) -> None:
        nonlocal count
        if when(node, request):
            count += 1
            do(count)

    cluster.events.append(event)
    return event


def before_first_request(cluster: FakeCluster, when: When, do: Callable[[], object]) -> None:
    """Call `do` before the first request for which `when` holds."""

    def event(node: FakeNode, request: Request) -> None:
        if when(node, request):
            cluster.events.remove(event)
            do()

    cluster.events.append(event)


def fall_behind(cluster: FakeCluster, node: FakeNode, *writes: str) -> None:
    """Write before the next table read. `node` lags until the fourth request for its copy."""

    def write() -> None:
        node.slow = True
        cluster.write(*writes)

    before_first_request(cluster, is_read, write)
    each_time(
        cluster,
        lambda target, request: target is node and node.slow and is_read_of_copy(target, request),
        lambda number: cluster.catch_up(node) if number == 4 else None,
    )


class TestLag:
    def test_lag_is_not_a_difference(self) -> None:
        cluster = FakeCluster(TABLE)
        fall_behind(
            cluster, cluster[2], "UPDATE t SET a = 10 WHERE id = 2", "DELETE FROM t WHERE id = 3"
        )
        assert cluster.verify().equal
        assert not cluster[2].slow
        assert cluster.slept > 0

    def test_difference_is_found_despite_lag(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[2].script("UPDATE t SET a = 5 WHERE id = 1")
        fall_behind(cluster, cluster[2], "UPDATE t SET a = 10 WHERE id = 2")
        assert summarize_rows(cluster.verify(), "t") == {"(1,)": "n2 changed a"}

    def test_a_node_that_stays_behind_is_not_compared(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster.write("UPDATE t SET a = 10")
        cluster[3].slow = True
        report = cluster.verify()
        assert cluster[3].applied == 1
        assert (
            report.nodes[2].problem
            == "the node is lagging: it did not apply a write in 5 seconds; increase `wait`"
        )
        assert not report.differing_nodes
        assert not report.equal


class TestWriters:
    def test_a_difference_is_seen_among_writes(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[3].script("UPDATE t SET a = 5 WHERE id = 1")
        each_time(
            cluster,
            lambda node, request: is_read(node, request) or is_read_of_copy(node, request),
            lambda number: cluster.write(
                f"UPDATE t SET a = {number} WHERE id = 2",
                f"INSERT INTO t VALUES ({number + 9}, 0)",
            ),
        )
        report = cluster.verify()
        assert summarize_rows(report, "t") == {"(1,)": "n3 changed a"}
        assert report.complete

    def test_replicated_writes_are_not_differences(self) -> None:
        cluster = FakeCluster(TABLE)
        each_time(
            cluster,
            is_read,
            lambda number: cluster.write(
                f"INSERT INTO t VALUES ({100 + number}, 0)", "UPDATE t SET a = 1 - a WHERE id = 1"
            ),
        )
        assert cluster.verify().equal

    def test_difference_in_a_constantly_updated_row(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[2].script("UPDATE t SET a = 1000 WHERE id = 2")
        each_time(
            cluster, is_read, lambda number: cluster.write("UPDATE t SET a = a + 1 WHERE id = 2")
        )
        assert summarize_rows(cluster.verify(), "t") == {"(2,)": "n2 changed a"}

    def test_nothing_is_left_behind(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[2].script("UPDATE t SET a = 1000")
        cluster.verify()
        for node in cluster.nodes:
            assert node.rows("SELECT name FROM sqlite_schema") == [("t",)]


class TestNodeFailures:
    @pytest.mark.parametrize("when", [is_read, is_read_of_copy])
    def test_node_dies_during_verification(self, when: When) -> None:
        cluster = FakeCluster(TABLE)
        cluster[2].script("UPDATE t SET a = 5 WHERE id = 1")

        def die() -> None:
            cluster[3].down = True

        before_first_request(
            cluster, lambda node, request: node is cluster[3] and when(node, request), die
        )
        report = cluster.verify()
        assert "connection refused" in str(report.nodes[2].problem)
        assert summarize_rows(report, "t") == {"(1,)": "n2 changed a"}
        assert not report.complete

    def test_leader_dies_during_verification(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[3].script("UPDATE t SET a = 5 WHERE id = 1")

        def die() -> None:
            cluster[1].down = True
            cluster.leader = cluster[2]

        before_first_request(cluster, is_read, die)
        with pytest.raises(OperationalError, match="n1:4001: connection refused"):
            cluster.verify()

    def test_node_times_out(self) -> None:
        cluster = FakeCluster(TABLE)

        def hang(node: FakeNode, request: Request) -> None:
            if node is cluster[2] and is_read(node, request):
                raise ResponseLost("timed out")

        cluster.events.append(hang)
        assert "timed out" in str(cluster.verify().nodes[1].problem)

    def test_node_restarts(self) -> None:
        cluster = FakeCluster(TABLE)
        bodies = iter([b'{"results":[],"error":"store not open"}'] * 3)

        def restart(node: FakeNode, request: Request) -> Response | None:
            waits = node is cluster[2] and is_read(node, request)
            body = next(bodies, None) if waits else None
            return None if body is None else Response(200, {}, body, None)  # type: ignore[arg-type]

        cluster.events.append(restart)
        assert cluster.verify().equal
        assert cluster.slept > 0

    def test_corrupt_database(self) -> None:
        cluster = FakeCluster(TABLE)

        def damage(node: FakeNode, request: Request) -> Response | None:
            if node is not cluster[2] or not is_read(node, request):
                return None
            results = [
                {"error": "database disk image is malformed"}
                for _ in json.loads(request.body or b"")
            ]
            return Response(200, {}, json.dumps({"results": results}).encode(), None)  # type: ignore[arg-type]

        cluster.events.append(damage)
        report = cluster.verify()
        assert report.tables[0].problems == {"n2": "database disk image is malformed"}
        assert not report.equal


class TestNodesThatCannotBeCompared:
    def test_without_an_address(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[3].listed = False
        report = cluster.verify()
        assert report.nodes[2].problem == "cannot be reached: it has no API address"
        assert not report.equal

    def test_down(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[3].down = True
        report = cluster.verify()
        assert report.nodes[2].problem == "cannot be reached: connection refused"
        assert not report.equal

    def test_single_node(self) -> None:
        cluster = FakeCluster(TABLE, size=1)
        assert cluster.verify().equal
        assert cluster.log == []

    def test_without_the_leader(self) -> None:
        cluster = FakeCluster(TABLE)
        with (
            cluster.connected(),
            pytest.raises(OperationalError, match="none of the nodes is the leader"),
        ):
            verify("http://n2:4001,n3:4001", discovery=False, wait=0)

    def test_without_permission(self) -> None:
        cluster = FakeCluster(TABLE)

        def refuse(node: FakeNode, request: Request) -> Response | None:
            refused = request.target.startswith("/nodes")
            return Response(401, {}, b"", None) if refused else None  # type: ignore[arg-type]

        cluster.events.append(refuse)
        with pytest.raises(AccessDeniedError, match="the status permission"):
            cluster.verify()


class TestSchemaChanges:
    def test_a_column_is_added_meanwhile(self) -> None:
        cluster = FakeCluster(TABLE)
        cluster[2].script("UPDATE t SET a = 5 WHERE id = 1")
        before_first_request(
            cluster,
            lambda node, request: node is cluster[2] and is_read(node, request),
            lambda: cluster.write("ALTER TABLE t ADD COLUMN b DEFAULT 7"),
        )
        report = cluster.verify()
        assert summarize_rows(report, "t") == {"(1,)": "n2 changed a"}
        assert report.complete
        assert len(report.tables) == 1

    def test_a_table_is_dropped_meanwhile(self) -> None:
        cluster = FakeCluster(TABLE)
        before_first_request(cluster, is_read, lambda: cluster.write("DROP TABLE t"))
        report = cluster.verify()
        assert not report.differing_nodes
        assert report.tables[0].problems["n1"] == "no such table: t"

    def test_unknown_table(self) -> None:
        with pytest.raises(ProgrammingError, match="no table nope"):
            FakeCluster(TABLE).verify("nope")
