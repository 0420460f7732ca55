"""A TCP relay between clients and nodes that holds all data while it is cut."""

import contextlib
import itertools
import select
import socket
import threading
from types import TracebackType

CHUNK_SIZE = 65536


class Wire:
    """Forwards TCP connections to local `ports` in round-robin order."""

    def __init__(self, *ports: int) -> None:
        self.ports = ports
        self._turns = itertools.count()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._repaired = threading.Event()
        self._repaired.set()
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self.held = threading.Event()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._listener.getsockname()[1]}"

    def cut(self) -> None:
        """Hold all traffic. Connections stay open and new connections are accepted."""
        self.held.clear()
        self._repaired.clear()

    def repair(self) -> None:
        """Deliver the held data and resume forwarding."""
        self._repaired.set()

    def __enter__(self) -> Wire:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._ended.set()
        self._repaired.set()
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for thread in self._threads:
            thread.join(10)

    def _accept(self) -> None:
        while not self._ended.is_set():
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            thread = threading.Thread(target=self._carry, args=(client,), daemon=True)
            self._threads.append(thread)
            thread.start()

    def _carry(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.socket() as node:
            self._wait_repaired()
            ports = self.ports
            node.connect(("127.0.0.1", ports[next(self._turns) % len(ports)]))
            while not self._ended.is_set():
                readable, _, _ = select.select([client, node], [], [], 0.2)
                for source in readable:
                    if not self._pass(source, node if source is client else client):
                        # A node that sees its client leave may drop what was held.
                        while self.held.is_set() and not self._ended.is_set():
                            if select.select([node], [], [], 0.2)[0]:
                                break
                        return

    def _pass(self, source: socket.socket, target: socket.socket) -> bool:
        try:
            data = source.recv(CHUNK_SIZE)
        except ConnectionResetError:  # the driver resets a connection when it abandons a request
            data = b""
        self._wait_repaired(holding=bool(data))
        # Deliver the data even if the client has timed out in the meantime.
        if data:
            target.sendall(data)
        return bool(data)

    def _wait_repaired(self, *, holding: bool = False) -> None:
        if not self._repaired.is_set() and holding:
            self.held.set()
        self._repaired.wait()
