"""A TCP proxy that simulates network latency."""

import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit


@contextmanager
def with_latency(url: str, seconds: float) -> Iterator[str]:
    """Yield the URL of a proxy to `url` that adds `seconds` to each round trip."""
    address = urlsplit(url)

    def accept(listener: socket.socket) -> None:
        with suppress(OSError):  # the listener is closed
            while True:
                client, _ = listener.accept()
                server = socket.create_connection((address.hostname, address.port or 0))
                for source, target in ((client, server), (server, client)):
                    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    chunks: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
                    _start(_receive, source, chunks, seconds / 2)
                    _start(_deliver, chunks, target)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        _start(accept, listener)
        proxy = f"127.0.0.1:{listener.getsockname()[1]}"
        yield url.replace(f"{address.hostname}:{address.port}", proxy)


def _start(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _receive(
    source: socket.socket, chunks: queue.SimpleQueue[tuple[float, bytes]], delay: float
) -> None:
    with suppress(OSError):
        while chunk := source.recv(1 << 16):
            chunks.put((time.monotonic() + delay, chunk))
    chunks.put((0.0, b""))


def _deliver(chunks: queue.SimpleQueue[tuple[float, bytes]], target: socket.socket) -> None:
    with target, suppress(OSError):
        while True:
            due, chunk = chunks.get()
            if not chunk:
                target.shutdown(socket.SHUT_RDWR)
                return
            time.sleep(max(0.0, due - time.monotonic()))
            target.sendall(chunk)
