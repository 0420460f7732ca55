"""Helpers to reach a cluster, break it and restore it to health."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from tests.support.fault_clients import SCHEMA, connection_factory
from tests.support.node_contents import wait_for_replication
from tests.support.proxy import Wire
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode, User

# Silent faults cause no TCP reset or error.
FAULTS = ("cut from the leader", "frozen leader", "frozen leader behind a proxy")
USERS = (User("admin", "secret", ("all",)), User("no-status", "secret", ("query", "execute")))
# Nodes with USERS and rqlite's default timeouts.
OPTIONS = NodeOptions(users=(*USERS, User("*", "", ("join",))), raft_timeout="1s")


def heal(cluster: RqlitedCluster) -> None:
    """Revive all nodes and recreate the tables."""
    cluster.revive()
    with closing(connection_factory(cluster.hosts, timeout=30.0)()) as connection:
        connection.executescript(";".join(SCHEMA))
    wait_for_replication(cluster)


class Wired(ExitStack):
    """A cluster that clients reach through one `Wire` relay per node."""

    def __init__(self, cluster: RqlitedCluster) -> None:
        super().__init__()
        self.cluster = cluster
        self.wires = {
            node.http_address: self.enter_context(Wire(node.http_port)) for node in cluster.nodes
        }

    def wire(self, node: RqlitedNode) -> Wire:
        return self.wires[node.http_address]

    def translate(self, address: str) -> str:
        return f"http://{self.wires[address.removeprefix('http://')].address}"

    def connecting(self, **options: Any) -> Any:
        hosts = [wire.address for wire in self.wires.values()]
        return connection_factory(hosts, translate_address=self.translate, **options)


Fault = Callable[[RqlitedCluster, RqlitedNode], object]


def kill(cluster: RqlitedCluster, leader: RqlitedNode) -> None:
    leader.kill()


def stop(cluster: RqlitedCluster, leader: RqlitedNode) -> None:
    leader.suspend()


def step_down(cluster: RqlitedCluster, leader: RqlitedNode) -> None:
    leader.send("POST", "/leader?wait")


@contextmanager
def prepare_fault(
    cluster: RqlitedCluster, fault: str
) -> Iterator[tuple[list[str], Callable[[], None]]]:
    """Yield the addresses to connect to and a callback that injects `fault`.

    The fault is repaired on exit.
    """
    leader, followers = cluster.leader(), cluster.followers()
    with ExitStack() as stack:
        if fault.endswith("proxy"):
            proxy = stack.enter_context(Wire(*(node.http_port for node in cluster.nodes)))
            stack.callback(cluster.revive)

            def freeze() -> None:
                leader.suspend()
                proxy.ports = tuple(node.http_port for node in followers)  # its health check

            yield [proxy.address], freeze
        else:
            wire = stack.enter_context(Wire(leader.http_port))
            stack.callback(cluster.revive)
            hosts = [wire.address, *(node.http_address for node in followers)]
            yield hosts, wire.cut if fault.startswith("cut") else leader.suspend
