"""Start a database with one server in each region, and connect the regions through proxies.

The leader or primary is in region A. All replication runs between it and the other servers, so
each of those needs only one delayed link.
"""

import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.postgres.compare import start_postgres
from benchmarks.replica.proxy import with_latency
from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import NodeOptions, RqlitedNode

REGIONS = "ABC"


class Network:
    """The links between the regions. `delays` holds the round trips A-B, A-C and B-C, in ms."""

    def __init__(self, stack: ExitStack, delays: Sequence[int]) -> None:
        self._stack = stack
        self._delays = dict(zip(["AB", "AC", "BC"], delays, strict=True))

    def seconds(self, source: str, target: str) -> float:
        """Return the round trip time between two different regions."""
        link = "".join(sorted([source, target]))
        return self._delays[link] / 1000

    def route(self, url: str, source: str, target: str) -> str:
        """Return the URL at which the region `source` reaches a server in the region `target`."""
        if source == target:
            return url
        return self._stack.enter_context(with_latency(url, self.seconds(source, target)))


class Postgres:
    """A primary and two standbys, one of which must acknowledge each commit."""

    def __init__(self, stack: ExitStack, network: Network) -> None:
        self._network = network
        delays = [network.seconds("A", "B"), network.seconds("A", "C")]
        _, self._url = start_postgres(stack, delays)

    def address(self, region: str) -> tuple[str, dict[str, Any]]:
        """Return the URL and the connection options for a worker in this region."""
        return self._network.route(self._url, region, "A"), {}


class Rqlite:
    """Three voting nodes."""

    def __init__(self, stack: ExitStack, network: Network) -> None:
        binary = find_rqlited()
        if binary is None:
            sys.exit("this benchmark requires rqlited: put it on PATH, or set RQLITED_PATH")

        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
        options = NodeOptions(foreign_keys=True, raft_timeout="1s")
        self._network = network
        self._nodes: dict[str, RqlitedNode] = {}

        for region in REGIONS:
            node = RqlitedNode(binary, folder / region, options)
            node.choose_ports()
            if region != "A":
                proxy = network.route(f"tcp://{node.raft_address}", "A", region)
                node.advertised = proxy.removeprefix("tcp://")
                node.join = (self._nodes["A"].raft_address,)

            node.spawn()
            stack.callback(node.kill)
            node.wait_ready()
            self._nodes[region] = node

        self._first_term = self._term()

    def address(self, region: str) -> tuple[str, dict[str, Any]]:
        """Return the URL and the connection options for a worker in this region."""
        routes = {
            node.url: self._network.route(node.url, region, target)
            for target, node in self._nodes.items()
        }

        # Without the translation, the driver would discover the nodes and bypass the proxies.
        return routes[self._nodes["A"].url], {"translate_address": routes.get}

    def check_leader(self) -> None:
        """Exit if there was an election, because the delays are right only for a leader in A."""
        if self._term() != self._first_term:
            sys.exit("the cluster held an election: run the benchmark again on an idle machine")

    def _term(self) -> int:
        return int(self._nodes["A"].status("store.raft")["term"])
