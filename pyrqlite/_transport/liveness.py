"""The socket options and intervals with which every transport notices a dead connection."""

import contextlib
import socket
import struct

# An SO_LINGER value that makes close() reset the connection and discard unsent data.
RESET_ON_CLOSE = struct.pack("ii", 1, 0)
# Seconds between watchdog calls while waiting for a response.
PROBE_INTERVAL = 1.0
# How long a shielded request waits for its TLS handshake, and for its response.
SHIELDED_SECONDS = 30.0
# Sockets idle for longer are not reused, because a middlebox may have dropped the connection.
MAX_IDLE_SECONDS = 15.0
# Drop a connection after 7 seconds without an ACK. A busy node's kernel still sends ACKs.
_KEEPALIVE = {
    "TCP_KEEPIDLE": 3,
    "TCP_KEEPALIVE": 3,  # the macOS name for TCP_KEEPIDLE
    "TCP_KEEPINTVL": 1,
    "TCP_KEEPCNT": 4,
    "TCP_USER_TIMEOUT": 7000,
}


def keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive with whichever options the platform supports."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def next_probe_delay(waited: float, timeout: float | None) -> float:
    """Return the seconds until the next watchdog call.

    `waited` is the time spent waiting so far. Raises TimeoutError once it reaches `timeout`.
    """
    if timeout is None:
        return PROBE_INTERVAL
    if waited >= timeout:
        raise TimeoutError
    return min(timeout - waited, PROBE_INTERVAL)
