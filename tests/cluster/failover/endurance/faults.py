"""The faults. Each is a list of actions, and lasts until the caller repairs the nodes and network."""

from collections.abc import Callable

from tests.cluster.failover.endurance.clients import Page, visit
from tests.cluster.failover.endurance.deployment import DIRECT, LIMITED, SITES, Deployment
from tests.cluster.failover.machines import HUB, cut, forget_connections


def cut_from_leader(deployment: Deployment) -> None:
    """The nodes reach each other, but neither the sites nor HAProxy reach the leader."""
    leader, _ = deployment.sides()
    cut([leader], [DIRECT.machine, LIMITED.machine, HUB])


def forgotten_sockets(deployment: Deployment) -> None:
    for site in SITES:
        forget_connections(site.machine)


def isolated_leader(deployment: Deployment) -> None:
    """The leader loses the other nodes. All sites reach both sides."""
    leader, followers = deployment.sides()
    cut([leader], followers)


def partition(deployment: Deployment) -> None:
    """One site is on the side of the old leader, one on the other side. HAProxy reaches both."""
    leader, followers = deployment.sides()
    cut([leader], [*followers, LIMITED.machine])
    cut([DIRECT.machine], followers)


FAULTS: dict[str, list[Callable[[Deployment], Page | None]]] = {
    "do_nothing": [lambda _: None],
    "stream": [lambda _, site=site: visit(site, "stream") for site in SITES],
    "migration": [lambda deployment: deployment.migrate("rebuild")],
    "stepdown": [lambda deployment: deployment.connection.admin.step_down()] * 3,
    "killed_leader": [lambda deployment: deployment.cluster.leader().kill()],
    "frozen_leader": [lambda deployment: deployment.cluster.leader().suspend()],
    "cut_from_leader": [cut_from_leader],
    "forgotten_sockets": [forgotten_sockets],
    "isolated_leader": [isolated_leader],
    "partition": [partition],
}
# During the other faults, a request may raise OperationalError.
WITHOUT_ERRORS = ("do_nothing", "stream", "migration")
