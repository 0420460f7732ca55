"""Run one query on every node's own copy of the database."""

from contextlib import suppress
from typing import Any

from pyrqlite._cluster.discovery import update_nodes
from pyrqlite._cluster.leader_probe import MAX_PROBED_NODES
from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._cluster.silent_nodes import is_awaited
from pyrqlite._database.state.session import Session
from pyrqlite._protocol.endpoints import QUERY, parameters_of
from pyrqlite._protocol.messages import dumps, parse_batch_result
from pyrqlite._transport.sans_io import Flow, Request, RequestKind, Response, Send, SendAll
from pyrqlite.errors import DatabaseError
from pyrqlite.node import Node


def trusted_nodes(pool: NodePool) -> list[Node]:
    """Return the addresses that `row_from_each_node` may ask."""
    return [node for node in pool.others(())[:MAX_PROBED_NODES] if pool.is_trusted(node)]


def row_from_each_node(session: Session, sql: str, seconds: float) -> Flow[dict[Node, list[Any]]]:
    """Return the only row of a query, from each node that sends it within `seconds`."""
    pool = session.cluster.nodes
    if session.options.discovery and len(pool.members) < session.database.capabilities.live_count:
        yield from update_nodes(session.cluster, deadline=session.options.deadline)

    parameters = parameters_of(QUERY._replace(level="none"))
    request = Request("POST", QUERY.path, dumps([sql]), RequestKind.ANY_NODE, parameters=parameters)
    nodes = [node for node in trusted_nodes(pool) if is_awaited(pool, node)]
    sends = [Send(node, pool.probe_for(node, request)) for node in nodes]
    results = yield SendAll(sends, seconds, lambda received: len(received) == len(sends))

    rows = {}
    for node, outcome, _ in results:
        if isinstance(outcome, Response):
            with suppress(DatabaseError):  # the node counts as silent
                for result in parse_batch_result(outcome.body).results:  # none while it starts
                    rows[node] = list(result.check().values[0])
    return rows
