"""What the watchdogs of all requests to one address know about it (`watchdog.py` draws the conclusions).

An address may be a load balancer's, with several nodes behind it. A single request cannot see that a leader behind
it has disappeared: that takes a record of which leaders served earlier requests. Sharing the record also lets all
waiting requests use one round of heartbeats.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import NamedTuple

from pyrqlite._cluster.leader_probe import SECONDS
from pyrqlite._cluster.single_flight import SingleFlight
from pyrqlite._transport.sans_io import (
    Response,
)
from pyrqlite.node import node_from_url

# How long an address may be silent, and how long a write gets even if it is probably lost.
GRACE_SECONDS = 4.0
_SERVED_BY = "x-rqlite-served-by"


class Heartbeats(NamedTuple):
    """One round of heartbeats. If the address refuses new connections, it is neither alive nor silent."""

    began: float
    ended: float
    is_alive: bool
    is_silent: bool


class AddressHealth:
    """What is known about one address, which may be a load balancer's. All requests to it share this."""

    def __init__(self) -> None:
        # When each leader last served a request, by the names of `leader_name`.
        self.leaders: dict[str, float] = {}
        self.served_at = 0.0
        # The names of the leader in the last check.
        self.names: set[str] = set()
        # When it last answered some heartbeats and lost others.
        self.lossy_at = -float("inf")
        self.heartbeats: SingleFlight[Heartbeats] = SingleFlight(GRACE_SECONDS, kept=SECONDS / 2)
        self.leader_check: SingleFlight[list[Response]] = SingleFlight(
            GRACE_SECONDS, kept=SECONDS / 2
        )

    def record_leader(self, response: Response) -> None:
        """Remember which leader has served a request, or is named by its redirect."""
        is_served = response.status == 200  # nearly always, so it takes no call
        if name := response.headers.get(_SERVED_BY, "") if is_served else leader_name(response):
            self.leaders[name] = self.served_at = time.monotonic()

    def record_check(self, names: set[str]) -> None:
        """Remember the names that a check has found for the present leader.

        A leader has two names, its Raft and its HTTP address. If a check sees only one, the other stays valid.
        """
        if not names <= self.names:
            self.names = names
        if names:
            self.leaders.update(dict.fromkeys(self.names, time.monotonic()))

    def leaders_since(self, since: float) -> set[str]:
        """Return the names of the leaders that were seen since then."""
        return {name for name, seen_at in dict(self.leaders).items() if seen_at >= since}


def leader_name(response: Response) -> str | None:
    """Return the leader's Raft address if the request was forwarded, else its HTTP address."""
    if response.status == 301:
        with suppress(ValueError):
            return node_from_url(response.headers.get("location", "") or "").netloc
    return response.headers.get(_SERVED_BY, "")
