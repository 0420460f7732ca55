"""A failed connection gets a message that names its cause, and a dead one is noticed."""

import errno
import os
import socket
import ssl

import pytest

from pyrqlite._transport.liveness import keep_alive
from pyrqlite._transport.network_errors import is_timeout, reason

KERNEL_TIMEOUT = OSError(errno.ETIMEDOUT, "Connection timed out")


@pytest.mark.parametrize(
    ("error", "seconds", "message"),
    [
        (TimeoutError("timed out"), 5, "no response within 5 s"),
        (TimeoutError("timed out"), None, "timed out"),
        (KERNEL_TIMEOUT, 5, "Connection timed out"),
        (OSError("no address"), 5, "no address"),
        (OSError(errno.ECONNREFUSED, "Connect call failed"), 5, os.strerror(errno.ECONNREFUSED)),
        (OSError("Connect call failed twice"), 5, "Connect call failed twice"),
        (socket.gaierror(socket.EAI_NONAME, "unknown name"), 5, "unknown name"),
        (ssl.SSLError(1, "certificate required"), 5, "certificate required"),
        (ValueError("the body was WRONG_VERSION_NUMBER"), 5, "the body was WRONG_VERSION_NUMBER"),
        (EOFError(), 5, "EOFError"),
    ],
)
def test_message(error, seconds, message):
    assert reason(error, "response", seconds) == message


@pytest.mark.parametrize(
    ("error", "expected"),
    [(TimeoutError(), True), (KERNEL_TIMEOUT, False), (OSError("no address"), False)],
)
def test_connection_that_the_kernel_has_dropped_is_no_slow_request(error, expected):
    assert is_timeout(error) is expected


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="needs TCP_KEEPIDLE")
def test_kernel_probes_a_silent_connection_within_seconds():
    with socket.socket() as sock:
        keep_alive(sock)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < 10
