"""End a probe's blocking I/O when its search is over.

In a partition, a process searches for the leader many times a second. If each probe ran until its
timeout, hundreds of threads would wait for the unreachable nodes, and flood them on their return.

One probe per node may finish if it has a TCP connection. On a slow link, the TLS handshake takes
longer than a search, so only the pooled socket of an earlier probe lets a search reach that node.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any

from pyrqlite._runtime.fork_safety import with_lock
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.node import Node


class ProbeSocket:
    """Shuts down a probe's socket when `abandoned` is set, from the thread that sets it.

    `spared` holds the probe of each node that may finish. It is None if this probe's socket will
    not be pooled.
    """

    _lock: Any

    def __init__(
        self, node: Node, abandoned: Wakeup[None], spared: dict[Node, ProbeSocket] | None
    ) -> None:
        self.is_aborted = False
        self._node = node
        self._abandoned = abandoned
        self._spared = spared
        self._duplicate: socket.socket | None = None

        with_lock(self, ProbeSocket.detach)
        abandoned.when_done(self._abort)

    def attach(self, sock: socket.socket) -> None:
        """Record the socket that the probe is about to use. Raises OSError if it is too late."""
        with self._lock:
            if self._duplicate is not None:
                self._duplicate.close()
            # TLS replaces the socket object, and a failed handshake closes its descriptor.
            self._duplicate = socket.fromfd(sock.fileno(), sock.family, sock.type)

        if self._abandoned.done():
            self._abort()
        if self.is_aborted:
            raise ConnectionAbortedError("the search is over")

    def detach(self) -> None:
        """Stop controlling the socket. Call this before another request can use it."""
        with self._lock:
            if self._duplicate is not None:
                self._duplicate.close()
                self._duplicate = None
            if self._spared is not None and self._spared.get(self._node) is self:
                del self._spared[self._node]

    def _abort(self) -> None:
        with self._lock:
            if self._duplicate is None:
                return
            if self._spared is not None and _is_connected(self._duplicate):
                if self._spared.setdefault(self._node, self) is self:
                    return

            self.is_aborted = True
            with suppress(OSError):  # the connection has already failed, or has not begun
                self._duplicate.shutdown(socket.SHUT_RDWR)


def _is_connected(sock: socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
