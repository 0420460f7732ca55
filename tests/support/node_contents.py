"""Helpers to restart, snapshot and inspect individual nodes."""

import json
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.support.rqlited import RqlitedCluster, RqlitedError, RqlitedNode, wait_until
from tests.support.sqlite_oracle import open_serialized

OPTIMIZER, VACUUMER = 1, 2  # indexes of the nodes that optimize or vacuum at each snapshot
PER_NODE = {
    OPTIMIZER: ("-auto-optimize-int", "1ms"),
    VACUUMER: ("-auto-vacuum-int", "1ms"),
}


def post(node: RqlitedNode, target: str, statements: Iterable[Any]) -> list[dict[str, Any]]:
    """Send statements over plain HTTP and return the results. Raise RqlitedError on failure."""
    response = node.send("POST", target, json.dumps(list(statements)).encode())
    payload: dict[str, Any] = response.json if response.status == 200 else {"error": response.text}
    failures = [result["error"] for result in payload.get("results", []) if "error" in result]
    if "error" in payload or failures:
        raise RqlitedError(f"{node}: {payload.get('error') or failures}")
    return payload["results"]


def execute(cluster: RqlitedCluster, *statements: Any) -> None:
    """Execute statements on the leader, bypassing the driver."""
    # Disable rqlite's rewriter, which would freeze time functions even in column defaults.
    post(cluster.leader(), "/db/execute?norwrandom&norwtime", statements)


def rows(node: RqlitedNode, sql: str) -> list[tuple[Any, ...]]:
    """Query the node's local copy of the database."""
    result = post(node, "/db/query?level=none", [sql])[0]
    return [tuple(row) for row in result.get("values", [])]


def wait_for_replication(cluster: RqlitedCluster) -> None:
    """Wait until every node has applied all that was committed so far."""
    leader = cluster.leader()
    post(leader, "/db/query?level=strong", ["SELECT 1"])
    index = leader.status("store.fsm_index")
    wait_until(
        lambda: all(node.status("store.fsm_index") >= index for node in cluster.nodes),
        what=f"each of {cluster.nodes} has applied {index}",
    )


def replay(cluster: RqlitedCluster, nodes: Sequence[RqlitedNode] | None = None) -> None:
    """Kill and restart `nodes` (default: all), so that they replay their Raft logs."""
    chosen = cluster.nodes if nodes is None else nodes
    for node in chosen:
        node.kill()
    with ThreadPoolExecutor(len(chosen)) as pool:
        list(pool.map(lambda node: node.restart(), chosen))
    cluster.wait_ready()
    wait_for_replication(cluster)


def snapshot(node: RqlitedNode) -> None:
    """Trigger a snapshot, so that the node no longer replays earlier entries."""
    response = node.send("POST", "/snapshot")
    if response.status not in (200, 204) and "nothing new" not in response.text:
        raise RqlitedError(f"{node} made no snapshot: {response}")


def integrity_of(node: RqlitedNode) -> str | list[str]:
    """Check a copy of a node's own database, because newer nodes deny the check to their readers."""
    image = node.send("GET", "/db/backup?noleader&fmt=delete").body
    with open_serialized(image) as copy:
        return copy.pragma("integrity_check")


def trigger_maintenance(cluster: RqlitedCluster) -> None:
    """Trigger automatic maintenance: one node analyzes its tables, another renumbers rowids."""
    wait_for_replication(cluster)
    optimizer = cluster.nodes[OPTIMIZER]
    snapshot(optimizer)
    if not _is_analyzed(optimizer):  # a process examines all tables only once
        replay(cluster, [optimizer])
        execute(cluster, "CREATE TABLE _anew(a)", "DROP TABLE _anew")
        wait_for_replication(cluster)
        snapshot(optimizer)
    assert _is_analyzed(optimizer)
    snapshot(cluster.nodes[VACUUMER])


def lead_without_statistics(cluster: RqlitedCluster) -> None:
    """Ensure that the leader is not the node that analyzes its tables."""
    while cluster.leader() is cluster.nodes[OPTIMIZER]:
        replay(cluster, [cluster.leader()])


def _is_analyzed(node: RqlitedNode) -> bool:
    """Return whether every non-empty table with an index has statistics."""
    if not rows(node, "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'"):
        return False
    found = rows(node, "SELECT DISTINCT tbl FROM sqlite_stat1")
    indexed = rows(node, "SELECT DISTINCT tbl_name FROM sqlite_schema WHERE type = 'index'")
    missing = set(indexed) - set(found)
    return not any(rows(node, f'SELECT 1 FROM "{table}" LIMIT 1') for (table,) in missing)


def contents(node: RqlitedNode) -> dict[str, list[str]]:
    """Return the node's rows by table, as sorted JSON strings."""
    names = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%'"
    return {
        name: sorted(json.dumps(row) for row in rows(node, f'SELECT * FROM "{name}"'))
        for (name,) in rows(node, names)
    }


def differing_tables(cluster: RqlitedCluster) -> set[str]:
    """Return the names of the tables whose contents differ between nodes."""
    first, *others = map(contents, cluster.nodes)
    return {
        name
        for other in others
        for name in first.keys() | other.keys()
        if first.get(name) != other.get(name)
    }
