"""A node's own `PRAGMA optimize` does not change a write's rows. The leader's statistics are kept."""

import io
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import as_process, query, write_by_queue
from tests.support.meter import measure
from tests.support.node_contents import post, rows, snapshot, wait_for_replication
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode
from tests.support.servers import NodeFactory

pytestmark = [
    pytest.mark.rqlited,
    pytest.mark.before(10, 10, 2, reason="newer nodes send their ANALYZE through the log"),
]

SCHEMA = """
    CREATE TABLE event (id INTEGER PRIMARY KEY, kind INT, day INT);
    CREATE INDEX by_day ON event (day);
    CREATE INDEX by_kind ON event (kind);
    WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 200)
    INSERT INTO event SELECT i, i % 3, i * 37 % 200 FROM s;
    CREATE TABLE report (events);
"""
# Without statistics, SQLite finds the rows in the order of their keys.
EVENTS = "SELECT group_concat(id) FROM event WHERE kind = 1 AND day BETWEEN 60 AND 90"
REPORT = f"INSERT INTO report VALUES (({EVENTS}))"
STATISTICS = "SELECT tbl, idx, stat FROM sqlite_stat1 WHERE tbl = 'event' ORDER BY 2"
WRITES: dict[str, Callable[[Connection], object]] = {
    "autocommit": lambda connection: connection.execute(REPORT),
    "returning": lambda connection: connection.execute(f"{REPORT} RETURNING events"),
    "script": lambda connection: connection.executescript(REPORT),
    "transaction": lambda connection: pyrqlite.run_transaction(
        connection, lambda each: each.execute(REPORT)
    ),
    "queue": lambda connection: write_by_queue(connection, REPORT),
    "load": lambda connection: connection.admin.load(io.BytesIO(f"{REPORT};".encode())),
}


@pytest.fixture
def node(rqlited_factory: NodeFactory) -> RqlitedNode:
    return rqlited_factory(NodeOptions(extra=("-auto-optimize-int", "1ms")))


@pytest.fixture
def connection(node: RqlitedNode) -> Iterator[Connection]:
    with closing(pyrqlite.connect(node.url, autocommit=True)) as opened:
        opened.executescript(SCHEMA)
        opened.execute(REPORT)
        yield opened


def reports(connection: Connection) -> list[str]:
    return [events for (events,) in connection.execute("SELECT * FROM report", level="strong")]


def in_key_order(events: str) -> bool:
    keys = list(map(int, events.split(",")))
    return keys == sorted(keys)


@pytest.mark.every_case
@pytest.mark.parametrize("way", WRITES)
def test_follower_that_has_optimized_stores_the_same_rows(
    node: RqlitedNode, connection: Connection, way: str
) -> None:
    options = NodeOptions(extra=("-auto-optimize-int", "1ms", "-raft-non-voter"))
    follower = RqlitedNode(node.binary, node.directory / "other", options, join=[node.raft_address])
    follower.start()
    try:
        cluster = RqlitedCluster([node, follower])
        wait_for_replication(cluster)
        snapshot(follower)
        assert rows(follower, STATISTICS)

        WRITES[way](connection)

        wait_for_replication(cluster)
        assert rows(follower, "SELECT * FROM report") == [(each,) for each in reports(connection)]
        assert list(map(in_key_order, reports(connection))) == [True, True]
    finally:
        follower.kill()


def test_client_that_has_seen_the_statistics_keeps_them(
    node: RqlitedNode, connection: Connection
) -> None:
    snapshot(node)
    gathered = rows(node, STATISTICS)

    with closing(pyrqlite.connect(node.url, autocommit=True, **as_process(1))) as other:
        [(read,)] = query(other, EVENTS)
        other.execute(REPORT)
    connection.execute(REPORT)

    assert not in_key_order(read)
    assert reports(connection)[1:] == [read, read]
    assert rows(node, STATISTICS) == gathered


def test_statistics_of_an_earlier_release_are_kept(node: RqlitedNode) -> None:
    post(node, "/db/execute?noparse", [SCHEMA, "ANALYZE", "UPDATE sqlite_stat1 SET stat = '77 7'"])

    with closing(pyrqlite.connect(node.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE other (a)")
        connection.execute(REPORT)

    assert rows(node, STATISTICS) == [("event", "by_day", "77 7"), ("event", "by_kind", "77 7")]


def test_leaders_own_statistics_replace_those_of_analyze(
    node: RqlitedNode, connection: Connection
) -> None:
    connection.execute("ANALYZE")
    connection.execute("UPDATE sqlite_stat1 SET stat = '1 1' WHERE tbl = 'event'")
    connection.execute("CREATE INDEX by_events ON report (events)")
    connection.execute(REPORT)

    snapshot(node)
    gathered = rows(node, STATISTICS)
    connection.execute(REPORT)

    assert gathered == [("event", "by_day", "200 1"), ("event", "by_kind", "200 67")]
    assert rows(node, STATISTICS.replace("sqlite_stat1", "_pyrqlite_statistics")) == gathered
    assert rows(node, STATISTICS) == gathered


@pytest.mark.parametrize("setup", ["SELECT 1", "ANALYZE"])
def test_write_takes_one_request(node: RqlitedNode, connection: Connection, setup: str) -> None:
    connection.execute(setup)
    snapshot(node)
    connection.execute(REPORT)  # it adopts what the node has gathered
    connection.execute(REPORT)
    snapshot(node)

    cost = measure(lambda: connection.execute(REPORT))

    assert (len(cost.requests), cost.entries) == (1, 1)
