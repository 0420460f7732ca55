"""Parse what a server reports about its nodes into `NodeInfo`; `Readiness` is the result of /readyz.

Discovery and `pyrqlite.admin` share this. A response of another program raises InternalError with advice, where
plain parsing would raise KeyError or ValueError.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pyrqlite._transport.sans_io import Parameters, Response
from pyrqlite.errors import InternalError

# The parameters of /nodes. Before version 10, rqlite takes another node for down if a connection from its pool is
# dead. So it is after that node has restarted, or has closed idle connections. Each retry drops one of them.
LISTING: Parameters = {"ver": "2", "nonvoters": True, "retries": "8"}


@dataclass(frozen=True)
class NodeInfo:
    """One node of the cluster, as the node that was asked sees it.

    `address` is where the nodes talk to each other, `api_address` the URL for clients; None if the node
    could not be asked for it. `time` is how many seconds it took to answer, `error` why it did not.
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
    """Whether a node serves requests; true or false as a condition. `checks` are the lines that it returned."""

    ready: bool
    checks: tuple[str, ...]

    def __bool__(self) -> bool:
        return self.ready


def node_info(listed: Mapping[str, Any]) -> NodeInfo:
    """Return the node of one entry of /nodes, or of the response of /leader."""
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
    """Return the JSON of a response; raises InternalError if it is not JSON."""
    try:
        return json.loads(response.body)
    except ValueError:
        start = response.body[:200].decode(errors="replace")
        raise InternalError(
            f"{response.node}'s answer is not rqlite's: {start!r}; check the address"
        ) from None


def listed_nodes(response: Response) -> list[NodeInfo]:
    """Return the nodes of a response of /nodes?ver=2; raises InternalError if it is not one."""
    try:
        return [node_info(listed) for listed in document(response)["nodes"]]
    except (KeyError, TypeError, AttributeError):
        raise InternalError("the node's list of nodes is not rqlite's: check the address") from None
