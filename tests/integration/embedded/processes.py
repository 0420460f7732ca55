"""Run the embedded server in a subprocess."""

import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.plain_http import send_once

DEADLINE = 20.0


@contextmanager
def process(
    directory: Path, *flags: str, program: tuple[str, ...] = ("-m", "rqlite_embedded")
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start a server, yield its process and URL when it is ready, and kill it on exit."""
    url = f"127.0.0.1:{free_port()}"
    server = subprocess.Popen(
        [sys.executable, *program, "-http-addr", url, *flags, str(directory)],
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        wait_until(lambda: server.poll() is not None or is_ready(f"http://{url}"))
        assert server.poll() is None, server.stderr
        yield server, f"http://{url}"
    finally:
        server.kill()
        server.communicate()


def is_ready(url: str) -> bool:
    """Whether a server is ready at ``url``."""
    with suppress(OSError):
        return send_once(url, "GET", "/readyz").status == 200
    return False


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


def wait_until(condition: Callable[[], bool]) -> None:
    """Poll until `condition` is true, or fail after `DEADLINE` seconds."""
    end = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < end, "the deadline has passed"
        time.sleep(0.005)
