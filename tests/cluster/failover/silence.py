"""Silent faults (no TCP reset or error) on real nodes, for clients with default options."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from tests.support.proxy import Wire
from tests.support.rqlited import NodeOptions, RqlitedCluster, User

FAULTS = ("cut from the leader", "frozen leader", "frozen leader behind a proxy")
USERS = (User("admin", "secret", ("all",)), User("no-status", "secret", ("query", "execute")))
# Nodes with USERS and rqlite's default timeouts.
OPTIONS = NodeOptions(users=(*USERS, User("*", "", ("join",))), raft_timeout="1s")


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
