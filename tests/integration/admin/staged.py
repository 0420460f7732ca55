"""A cluster simulated with embedded servers.

The servers do not replicate data. The first server reports itself as the leader.
"""

import json
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

from pyrqlite.admin import Diagnosis, check
from rqlite_embedded import EmbeddedServer, Options
from rqlite_embedded._api import status
from rqlite_embedded._api.service import Service
from rqlite_embedded._wire.exchange import JSON, ServerRequest, ServerResponse


@dataclass
class StagedNode:
    server: EmbeddedServer
    # Overrides for this node's `/nodes` entry and `/status` response.
    listed: dict[str, Any] = field(default_factory=dict)
    edit_store: Callable[[dict[str, Any]], object] = lambda _: None
    redirects: bool = True
    # If true, `/status` does not respond until the check has finished.
    is_blocked: bool = False


class Stage(ExitStack):
    """A simulated cluster. Add nodes with `add`; they act as a cluster only during `check`."""

    def __init__(self) -> None:
        super().__init__()
        self.nodes: list[StagedNode] = []
        self.has_leader = True
        self._has_ended = threading.Event()

    def add(self, **options: Any) -> StagedNode:
        name = str(len(self.nodes) + 1)
        server = EmbeddedServer(None, Options(node_id=name, raft_addr=f"n{name}:4002", **options))
        self.nodes.append(StagedNode(self.enter_context(server)))
        return self.nodes[-1]

    def check(self, **options: Any) -> Diagnosis:
        original = Service.respond

        def respond(service: Service, request: ServerRequest) -> ServerResponse:
            return self._intercept(service, request) or original(service, request)

        with mock.patch.object(Service, "respond", respond):
            try:
                return check(self.nodes[0].server.url, **options)
            finally:
                self._has_ended.set()

    def _intercept(self, service: Service, request: ServerRequest) -> ServerResponse | None:
        node = self.nodes[int(service.node.node_id) - 1]
        leads = self.has_leader and node is self.nodes[0]
        if request.path == "/nodes":
            return _json({"nodes": list(map(self._listed, self.nodes))})
        if request.path == "/status" and node.is_blocked:
            return _json(self._has_ended.wait())
        if request.path == "/status":
            store = status.report(service)["store"]
            store["raft"] = {"state": "Leader" if leads else "Follower", "applied_index": 100}
            store["fsm_index"] = 100
            node.edit_store(store)
            return _json(store)
        if "redirect" in request.params and not self.has_leader:
            return ServerResponse(503, JSON, b"leader not found")
        if "redirect" in request.params and not leads and node.redirects:
            return ServerResponse(301, JSON, b"", {"Location": self.nodes[0].server.url})
        return None

    def _listed(self, node: StagedNode) -> dict[str, Any]:
        options = node.server.options
        return {
            "id": options.node_id,
            "addr": options.raft_addr,
            "api_addr": node.server.url,
            "reachable": True,
            "leader": self.has_leader and node is self.nodes[0],
            **node.listed,
        }


def _json(document: object) -> ServerResponse:
    return ServerResponse(200, JSON, json.dumps(document).encode())


def kinds(diagnosis: Diagnosis) -> dict[str, bool]:
    """Map each kind of finding to whether it is an error."""
    return {finding.kind: finding.is_error for finding in diagnosis.findings}
