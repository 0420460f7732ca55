"""Resolve host names in a background thread.

`socket.getaddrinfo` has no timeout, so calling it directly could overrun a deadline or block an
event loop. Callers instead wait on `DnsLookup.done` with their own timeout.
"""

import encodings.idna  # noqa: F401  (avoids a lazy import by the resolver during a fork)
import ipaddress
import socket
import time
from contextlib import suppress
from functools import lru_cache
from typing import Any

from pyrqlite._runtime.fork_safety import fork_barrier, with_lock
from pyrqlite._runtime.threads import start_thread
from pyrqlite._transport.network_errors import reason
from pyrqlite._transport.sans_io import Address
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.node import Node

# How long a fork waits for a lookup, which holds libc locks. Most lookups finish in this time.
_FORK_SECONDS = 0.1


@lru_cache(256)
def has_name(node: Node) -> bool:
    """Return whether the node's host is a DNS name other than localhost."""
    with suppress(ValueError):
        ipaddress.ip_address(node.host)
        return False
    return node.host not in ("", "localhost")


class DnsLookup:
    """A single DNS lookup. Once `done` completes, it has either `addresses` or an `error`."""

    def __init__(self, node: Node) -> None:
        self.began = time.monotonic()
        self.addresses: tuple[Address, ...] = ()
        self.error = (
            f"the DNS resolver timed out looking up {node.host} "
            "(if it is slow, increase `connect_timeout`)"
        )
        self.done: Wakeup[None] = Wakeup()
        self._node = node

    def run(self) -> None:
        """Resolve the host, blocking without a timeout."""
        host = self._node.host
        try:
            with fork_barrier(_FORK_SECONDS):
                records = socket.getaddrinfo(host, self._node.port, type=socket.SOCK_STREAM)

            # Try ::1 last. For "localhost", rqlited listens only on 127.0.0.1, and Windows takes
            # two seconds to refuse ::1.
            records = sorted(records, key=lambda record: record[4][0] == "::1")
            self.addresses = tuple(dict.fromkeys(record[4] for record in records))
            self.error = f"{host} has no address"
        except Exception as error:  # report it to the waiting callers
            self.error = reason(error)
        finally:
            self.done.set_result(None)


class _Lookups:
    """Runs at most one DNS lookup per node, so that a slow resolver cannot pile up threads."""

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

            # Register it only once it runs. After an interrupt, it might otherwise never finish.
            lookup = DnsLookup(node)
            if start_thread("pyrqlite lookup", lookup.run):
                self._running[node] = lookup
                return lookup

        # No thread could be started, so resolve the name in this thread.
        lookup.run()
        return lookup


look_up = _Lookups().start
