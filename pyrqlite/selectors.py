"""Node selectors, which route reads that do not need the leader.

The `read_from` option accepts any `NodeSelector`. Selectors let reads avoid a distant or busy
leader when the consistency level permits it.
"""

import itertools
import random
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from pyrqlite.errors import InterfaceError
from pyrqlite.node import Node

__all__ = ["Candidates", "Leader", "Nearest", "NodeSelector", "Random", "RoundRobin"]


class Candidates(NamedTuple):
    """The nodes that a selector can choose from.

    Attributes:
        nodes: At least one node. Recently failed nodes are excluded unless no others remain.
        leader: The leader, or None if it is unknown.
        latency: The response time in seconds for each node that has been measured.
    """

    nodes: Sequence[Node]
    leader: Node | None
    latency: Mapping[Node, float]


class NodeSelector(Protocol):
    """The protocol for choosing the node that serves a read. Selectors must be thread-safe."""

    def select(self, candidates: Candidates) -> Node:
        """Return one of `candidates.nodes`, or the leader."""


class Leader:
    """Selects the leader, or the first candidate if the leader is unknown."""

    def select(self, candidates: Candidates) -> Node:
        return candidates.leader or candidates.nodes[0]


class Nearest:
    """Selects the node with the lowest latency.

    To avoid flapping, it switches only if that reduces latency by more than a third and by more
    than 0.5 ms.
    """

    def __init__(self) -> None:
        self._chosen: Node | None = None

    def select(self, candidates: Candidates) -> Node:
        if len(candidates.nodes) == 1:
            return candidates.nodes[0]

        chosen = self._chosen
        latency = candidates.latency
        best = min(candidates.nodes, key=lambda node: latency.get(node, float("inf")))

        if chosen is not None and chosen in latency and chosen in candidates.nodes:
            needed = min(latency[chosen] * 2 / 3, latency[chosen] - 0.0005)
            if latency.get(best, needed) >= needed:
                return chosen

        self._chosen = best
        return best


class RoundRobin:
    """Selects each node in turn."""

    def __init__(self) -> None:
        self._turns = itertools.count()

    def select(self, candidates: Candidates) -> Node:
        return candidates.nodes[next(self._turns) % len(candidates.nodes)]


class Random:
    """Selects a node at random."""

    def select(self, candidates: Candidates) -> Node:
        return random.choice(candidates.nodes)


SELECTORS: Mapping[str, Callable[[], NodeSelector]] = {
    "leader": Leader,
    "nearest": Nearest,
    "round_robin": RoundRobin,
    "random": Random,
}


def make_selector(chosen: str | NodeSelector) -> NodeSelector:
    """Create a built-in selector by name, or return a custom selector unchanged."""
    if not isinstance(chosen, str) and hasattr(chosen, "select"):
        return chosen

    try:
        return SELECTORS[str(chosen)]()
    except KeyError:
        raise InterfaceError(
            f"read_from={chosen!r} is invalid: pass one of {', '.join(SELECTORS)}, or an object "
            "with a select() method"
        ) from None
