"""Result types and parsers for the /nodes, /leader and /readyz endpoints.

Used by discovery and by `pyrqlite.admin`. A response that did not come from rqlite raises a
descriptive InternalError instead of KeyError or ValueError.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pyrqlite._protocol.error_mapping import without_html
from pyrqlite._transport.sans_io import Parameters, Response
from pyrqlite.errors import InternalError

# Query parameters for /nodes. rqlite may report a peer as down if a pooled
# connection to it is dead, as happens after the peer restarts or closes idle connections. Each
# retry discards one dead connection.
LISTING: Parameters = {"ver": "2", "nonvoters": True, "retries": "8"}


@dataclass(frozen=True)
class NodeInfo:
    """A cluster member, as reported by the node that served the request.

    See rqlite's `monitoring guide <https://rqlite.io/docs/guides/monitoring-rqlite/>`__.

    Args:
        id: The node ID.
        address: The Raft address, used for communication between nodes.
        api_address: The URL of the HTTP API, or None if the node could not be contacted.
        voter: Whether the node votes in elections.
        leader: Whether the node is the leader.
        reachable: Whether the reporting node could contact this node.
        version: The rqlite version, if reported.
        time: The node's response time in seconds, if reported.
        error: The reason why the node could not be contacted, or None.
    """

    id: str
    address: str
    api_address: str | None
    voter: bool
    leader: bool
    reachable: bool
    version: str | None = None
    time: float | None = None
    error: str | None = None


@dataclass(frozen=True)
class Readiness:
    """The result of a node's `/readyz` check. The object is truthy if the node is ready.

    See rqlite's `monitoring guide <https://rqlite.io/docs/guides/monitoring-rqlite/>`__.

    Args:
        ready: Whether the node can serve requests.
        checks: The lines of the node's response.
    """

    ready: bool
    checks: tuple[str, ...]

    def __bool__(self) -> bool:
        return self.ready


def node_info(listed: Mapping[str, Any]) -> NodeInfo:
    """Build a `NodeInfo` from a /nodes entry or a /leader response."""
    return NodeInfo(
        id=str(listed.get("id") or listed.get("addr") or "?"),
        address=listed.get("addr") or "",
        api_address=listed.get("api_addr") or None,
        voter=bool(listed.get("voter", True)),
        leader=bool(listed.get("leader", False)),
        reachable=bool(listed.get("reachable", False)),
        version=listed.get("version") or None,
        time=listed.get("time"),
        error=listed.get("error") or None,
    )


def document(response: Response) -> Any:
    """Parse a response body as JSON. Raises InternalError if it is invalid."""
    try:
        return json.loads(response.body)
    except ValueError:
        start = without_html(response.body[:200].decode(errors="replace"))
        raise InternalError(
            f"{response.node} did not return a valid rqlite response: {start!r}; check the address"
        ) from None


def listed_nodes(response: Response) -> list[NodeInfo]:
    """Parse a /nodes?ver=2 response. Raises InternalError if it is malformed."""
    try:
        return [node_info(listed) for listed in document(response)["nodes"]]
    except KeyError, TypeError, AttributeError:
        raise InternalError(
            "the server did not return a valid rqlite node list: check the address"
        ) from None
