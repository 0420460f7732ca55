"""Look up the addresses of a host in a background thread.

`socket.getaddrinfo` has no time-out. Called directly, a slow resolver would hold a request beyond its deadline,
or block an event loop. Callers wait for `DnsLookup.done` only as long as they can afford.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401  (else the resolver imports it, perhaps during a fork)
import ipaddress
import socket
import time
from concurrent.futures import Future
from contextlib import suppress
from functools import lru_cache
from typing import Any

from pyrqlite._fork_safety import fork_barrier, start_thread, with_lock
from pyrqlite._transport import reason
from pyrqlite._transport.sans_io import Address
from pyrqlite.node import Node

# A resolver usually answers in this time, and holds locks of the C library meanwhile.
_FORK_SECONDS = 0.1


@lru_cache(256)
def has_name(node: Node) -> bool:
    """Return whether the host of a node is a name that may get other addresses."""
    with suppress(ValueError):
        ipaddress.ip_address(node.host)
        return False
    return node.host not in ("", "localhost")


class DnsLookup:
    """One question to the resolver. When it is `done`, it has `addresses` or an `error`."""

    def __init__(self, node: Node) -> None:
        self.began = time.monotonic()
        self.addresses: tuple[Address, ...] = ()
        self.error = f"the resolver has not found {node.host} in time"
        self.done: Future[None] = Future()
        self.done.set_running_or_notify_cancel()  # so that no waiter can cancel it
        self._node = node

    def run(self) -> None:
        """Ask the resolver, however long that takes."""
        host, port = self._node.host, self._node.port
        try:
            with fork_barrier(_FORK_SECONDS):
                found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            # On "localhost" rqlited listens only at 127.0.0.1, and Windows takes two seconds to refuse ::1.
            found = sorted(found, key=lambda each: each[4][0] == "::1")
            self.addresses = tuple(dict.fromkeys(each[4] for each in found))
            self.error = f"{host} has no address"
        except Exception as error:  # nobody can catch it in this thread
            self.error = reason(error)
        finally:
            self.done.set_result(None)


class _Lookups:
    """The lookups of this process. There is one at a time for each node, so a slow resolver piles up no threads."""

    _lock: Any

    def __init__(self) -> None:
        self._running: dict[Node, DnsLookup] = {}
        with_lock(self, lambda lookups: lookups._running.clear())

    def start(self, node: Node) -> DnsLookup:
        """Return the running lookup of this node, or start one."""
        with self._lock:
            lookup = self._running.get(node)
            if lookup is not None and not lookup.done.done():
                return lookup
            lookup = self._running[node] = DnsLookup(node)
        if not start_thread("pyrqlite lookup", lookup.run):
            lookup.run()
        return lookup


look_up = _Lookups().start
