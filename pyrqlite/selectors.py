"""How the driver chooses the node for a read that does not need the leader.

The option `read_from` takes one of these selectors, or any `NodeSelector`. Without one, each read would go to the
leader, even if that is far away or busy and the read level allows another node.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from pyrqlite.errors import InterfaceError
from pyrqlite.node import Node

__all__ = ["Candidates", "Leader", "Nearest", "NodeSelector", "Random", "RoundRobin"]


class Candidates(NamedTuple):
    """The nodes to choose from.

    `nodes` has at least one node, without those that failed lately if there are others. `leader` is None if it is
    not known. `latency` is the time to answer in seconds, of the nodes that were measured.
    """

    nodes: Sequence[Node]
    leader: Node | None
    latency: Mapping[Node, float]


class NodeSelector(Protocol):
    """Chooses a node for each read. Used by many threads at once."""

    def select(self, candidates: Candidates) -> Node:
        """Return one of `candidates.nodes`, or the leader."""


class Leader:
    """Chooses the leader, if it is known."""

    def select(self, candidates: Candidates) -> Node:
        return candidates.leader or candidates.nodes[0]


class Nearest:
    """Chooses the node that answers fastest.

    It changes to another node only if that is faster by a third and by more than half a millisecond, so that small
    differences do not move the reads to and fro.
    """

    def __init__(self) -> None:
        self._chosen: Node | None = None

    def select(self, candidates: Candidates) -> Node:
        chosen, latency = self._chosen, candidates.latency
        if len(candidates.nodes) == 1:
            return candidates.nodes[0]
        best = min(candidates.nodes, key=lambda node: latency.get(node, float("inf")))
        if chosen is not None and chosen in latency and chosen in candidates.nodes:
            needed = min(latency[chosen] * 2 / 3, latency[chosen] - 0.0005)
            if latency.get(best, needed) >= needed:
                return chosen
        self._chosen = best
        return best


class RoundRobin:
    """Chooses one node after the other."""

    def __init__(self) -> None:
        self._turns = itertools.count()

    def select(self, candidates: Candidates) -> Node:
        return candidates.nodes[next(self._turns) % len(candidates.nodes)]


class Random:
    """Chooses a random node."""

    def select(self, candidates: Candidates) -> Node:
        return random.choice(candidates.nodes)


SELECTORS: Mapping[str, Callable[[], NodeSelector]] = {
    "leader": Leader,
    "nearest": Nearest,
    "round_robin": RoundRobin,
    "random": Random,
}


def make_selector(chosen: str | NodeSelector) -> NodeSelector:
    """Return the selector of that name, or the user's own."""
    if not isinstance(chosen, str) and hasattr(chosen, "select"):
        return chosen
    try:
        return SELECTORS[str(chosen)]()
    except KeyError:
        raise InterfaceError(
            f"read_from={chosen!r} is none of {', '.join(SELECTORS)}, nor an object with a method select"
        ) from None
