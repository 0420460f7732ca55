"""Time and random defaults match on all nodes with this driver, but diverge with plain HTTP."""

from typing import Any

import pytest

from pyrqlite import Connection
from pyrqlite.admin import verify
from tests.integration.driver.determinism.workload import connect_to_cluster
from tests.support.node_contents import (
    differing_tables,
    execute,
    replay,
    rows,
    wait_for_replication,
)
from tests.support.rqlited import RqlitedCluster

pytestmark = pytest.mark.cluster

SCHEMA = """CREATE TABLE events(
    id TEXT PRIMARY KEY DEFAULT (lower(hex(randomblob(16)))),
    number INTEGER,
    made TIMESTAMP DEFAULT CURRENT_TIMESTAMP,
    exact TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
    dice INTEGER DEFAULT (random()),
    touched TIMESTAMP)"""
INSERT = "INSERT INTO events(number) VALUES (?)"
TOUCH = "UPDATE events SET touched = CURRENT_TIMESTAMP WHERE number < 100"
OLD = "INSERT INTO events(number, made) VALUES (?, '2001-01-01 00:00:00')"
TRIM = "DELETE FROM events WHERE made < datetime('now', '-1 day')"
COUNT = 5000
SINGLE = 200
PLAIN = 1000


@pytest.fixture
def events(uneven_cluster: RqlitedCluster) -> RqlitedCluster:
    """A cluster with a table whose rows contain timestamps and random numbers."""
    execute(uneven_cluster, SCHEMA)
    return uneven_cluster


def write(connection: Connection) -> list[tuple[Any, ...]]:
    """Insert 5,000 rows singly and in bulk, then update and delete. Return the RETURNING rows."""
    shown = [
        connection.execute(f"{INSERT} RETURNING id, number, made, exact, dice", (n,)).fetchone()
        for n in range(SINGLE)
    ]
    connection.executemany(INSERT, [(n,) for n in range(SINGLE, COUNT)])
    connection.executemany(OLD, [(-1,), (-2,)])
    connection.execute(TOUCH)
    assert connection.execute(TRIM).rowcount == 2
    return shown


def replay_a_follower(cluster: RqlitedCluster) -> None:
    wait_for_replication(cluster)
    replay(cluster, cluster.followers()[:1])


def test_nodes_agree_with_driver(events: RqlitedCluster) -> None:
    with connect_to_cluster(events, autocommit=True) as connection:
        shown = write(connection)
    replay_a_follower(events)
    assert differing_tables(events) == set()
    assert verify(events.leader().url).equal
    for node in events.nodes:
        assert rows(node, "SELECT count(*), count(DISTINCT id) FROM events") == [(COUNT, COUNT)]
        stored = rows(
            node,
            "SELECT id, number, made || '', exact, dice FROM events "
            f"WHERE number < {SINGLE} ORDER BY number",
        )
        assert stored == shown


def test_nodes_diverge_with_plain_http(events: RqlitedCluster) -> None:
    execute(events, *([INSERT, n] for n in range(PLAIN)))
    execute(events, [OLD, -1], TOUCH, TRIM)
    replay_a_follower(events)
    found = verify(events.leader().url)
    assert not found.equal
    assert [(table.name, table.differing >= PLAIN) for table in found.tables] == [("events", True)]
