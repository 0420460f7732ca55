"""Faults to inject. Each lasts `seconds`, after which the caller repairs the network."""

from collections.abc import Callable
from time import sleep
from typing import NamedTuple

from tests.cluster.failover.endurance import network
from tests.cluster.failover.endurance.clients import Page, visit
from tests.cluster.failover.endurance.deployment import (
    DIRECT,
    LIMITED,
    NODES,
    PORT,
    SITES,
    Deployment,
)


def do_nothing(deployment: Deployment, seconds: float) -> None:
    sleep(seconds)


def stream(deployment: Deployment, seconds: float) -> list[Page]:
    pages = []
    for site in SITES:
        pages.append(visit(site, "stream"))
        sleep(seconds / len(SITES))
    return pages


def migration(deployment: Deployment, seconds: float) -> None:
    deployment.migrate("rebuild")
    sleep(seconds)


def stepdown(deployment: Deployment, seconds: float) -> None:
    for _ in range(3):
        deployment.connection.admin.step_down()
        sleep(seconds / 3)


def killed_leader(deployment: Deployment, seconds: float) -> None:
    leader = deployment.leader()
    deployment.processes[leader].kill()
    deployment.processes[leader].wait()
    sleep(seconds)
    deployment.start_node(leader)


def frozen_leader(deployment: Deployment, seconds: float) -> None:
    process = deployment.processes[deployment.leader()]
    process.suspend()
    sleep(seconds)
    process.resume()


def cut_from_leader(deployment: Deployment, seconds: float) -> None:
    """The nodes reach each other, but neither the sites nor HAProxy reach the leader."""
    network.cut(deployment.leader(), [DIRECT.machine, LIMITED.machine, network.HUB])
    sleep(seconds)


def forgotten_sockets(deployment: Deployment, seconds: float) -> None:
    for site in SITES:
        network.forget_connections(site.machine, PORT)
    sleep(seconds)


def isolated_leader(deployment: Deployment, seconds: float) -> None:
    """The leader loses the other nodes. All sites reach both sides."""
    leader = deployment.leader()
    network.cut(leader, set(NODES) - {leader})
    sleep(seconds)


def partition(deployment: Deployment, seconds: float) -> None:
    """One site is on the side of the old leader, one on the other side. HAProxy reaches both."""
    leader = deployment.leader()
    others = set(NODES) - {leader}
    network.cut(leader, [*others, LIMITED.machine])
    network.cut(DIRECT.machine, others)
    sleep(seconds)


class Fault(NamedTuple):
    """A fault, and whether a request may raise OperationalError meanwhile."""

    cause: Callable[[Deployment, float], list[Page] | None]
    allows_errors: bool = True


FAULTS = {
    fault.cause.__name__: fault
    for fault in (
        Fault(do_nothing, allows_errors=False),
        Fault(stream, allows_errors=False),
        Fault(migration, allows_errors=False),
        Fault(stepdown),
        Fault(killed_leader),
        Fault(frozen_leader),
        Fault(cut_from_leader),
        Fault(forgotten_sockets),
        Fault(isolated_leader),
        Fault(partition),
    )
}
