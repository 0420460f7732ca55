"""A TCP load balancer in front of one server."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit


@contextmanager
def balancer(url: str) -> Iterator[str]:
    """Yield another URL for this server. All sockets and threads end with the block."""
    backend = urlsplit(url)
    stop, stopped = socket.socketpair()
    relays: list[threading.Thread] = []

    def relay(client: socket.socket) -> None:
        node = socket.create_connection((backend.hostname, backend.port or 80))
        with client, node, suppress(ConnectionError):  # either side may hang up
            for side in (client, node):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while stopped not in (ready := select.select([client, node, stopped], [], [])[0]):
                if not (data := ready[0].recv(65536)):
                    return
                (node if ready[0] is client else client).sendall(data)

    def accept() -> None:
        while stopped not in select.select([listener, stopped], [], [])[0]:
            relays.append(threading.Thread(target=relay, args=(listener.accept()[0],)))
            relays[-1].start()

    with stop, stopped, socket.create_server(("127.0.0.1", 0)) as listener:
        accepting = threading.Thread(target=accept)
        accepting.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            stop.send(b".")
            accepting.join()
            for thread in relays:
                thread.join()
