"""Simulated one-way and two-way partitions between nodes.

Each node advertises a relay in front of its Raft port. The relay identifies the calling node by
looking up the owner of the peer socket in Linux's /proc.
"""

import contextlib
import os
import socket
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from types import TracebackType

from tests.support.rqlited import RqlitedNode, wait_until

CHUNK_SIZE = 65536
CAN_TELL_NODES_APART = Path("/proc/self/net/tcp").exists() and Path("/proc/self/fd").exists()
Link = tuple[RqlitedNode, RqlitedNode]


class Network:
    """Relays Raft traffic. Data on a cut link is held until `repair()`.

    A cut produces no errors: connections stay open and new connections are accepted.
    """

    def __init__(self) -> None:
        self._relays: dict[RqlitedNode, socket.socket] = {}
        self._cut: set[Link] = set()
        self._changed = threading.Condition()
        self._ended = False
        self._open: set[socket.socket] = set()
        self._threads: list[threading.Thread] = []

    def add(self, node: RqlitedNode) -> str:
        """Create a relay for a node that has not started yet. Return the address to advertise."""
        listener = socket.create_server(("127.0.0.1", 0))
        self._relays[node] = listener
        self._start(self._accept, node, listener)
        return _address(listener.getsockname())

    def cut(self, *links: Link) -> None:
        """Block traffic for each (sender, receiver) pair."""
        with self._changed:
            self._cut.update(links)

    def part(self, one: RqlitedNode, *others: RqlitedNode) -> None:
        """Block traffic between `one` and `others` in both directions."""
        self.cut(*((one, other) for other in others), *((other, one) for other in others))

    def isolate(self, node: RqlitedNode) -> None:
        """Disconnect a node from all other nodes."""
        self.part(node, *(other for other in self._relays if other is not node))

    def repair(self) -> None:
        """Restore all links and deliver the held data."""
        with self._changed:
            self._cut.clear()
            self._changed.notify_all()

    def __enter__(self) -> Network:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        with self._changed:
            self._ended = True
            self._changed.notify_all()
            ends = [*self._relays.values(), *self._open]
        for end in ends:
            _hang_up(end)
        for thread in self._threads:
            thread.join(10)

    def _start(self, target: object, *args: object) -> None:
        thread = threading.Thread(target=target, args=args, daemon=True)  # type: ignore[arg-type]
        self._threads.append(thread)
        thread.start()

    def _accept(self, node: RqlitedNode, listener: socket.socket) -> None:
        with listener:
            while not self._ended:
                try:
                    client, _ = listener.accept()
                except OSError:
                    return
                self._start(self._carry, client, node)

    def _carry(self, client: socket.socket, node: RqlitedNode) -> None:
        """Relay one connection until it closes."""
        with client, socket.socket() as server, contextlib.suppress(OSError):
            caller = self._caller(client)
            if caller is None:
                return  # the caller has disconnected
            self._wait_for((caller, node))
            server.connect(("127.0.0.1", node.raft_port))
            with self._changed:
                if self._ended:
                    return
                self._open.update((client, server))
            back = threading.Thread(
                target=self._pass_all, args=(server, client, (node, caller)), daemon=True
            )
            back.start()
            self._pass_all(client, server, (caller, node))
            back.join()
        with self._changed:
            self._open.difference_update((client, server))

    def _pass_all(self, source: socket.socket, target: socket.socket, link: Link) -> None:
        """Relay data in one direction, including the end of the stream."""
        try:
            while data := source.recv(CHUNK_SIZE):
                self._wait_for(link)
                target.sendall(data)
            self._wait_for(link)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            _hang_up(source)
            _hang_up(target)

    def _wait_for(self, link: Link) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._ended or link not in self._cut)

    def _caller(self, client: socket.socket) -> RqlitedNode | None:
        """Return the node that opened the connection, or None if it has closed its socket."""
        here, there = _address(client.getsockname()), _address(client.getpeername())

        def found() -> Sequence[RqlitedNode | None]:
            inode = _inode(there, here)
            if inode is None or self._ended:
                return [None]
            # A starting node may connect before its PID is recorded.
            return [node for node in self._relays if node.running and inode in _sockets(node.pid)]

        return wait_until(found, what=f"the caller {there} of {here} is known")[0]


def _address(name: tuple[str, int]) -> str:
    return f"{name[0]}:{name[1]}"


def _hang_up(end: socket.socket) -> None:
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


def _inode(here: str, there: str) -> str | None:
    """Return the inode of the socket with local address `here` and peer address `there`."""
    wanted = [_in_hexadecimal(here), _in_hexadecimal(there)]
    with open("/proc/self/net/tcp", encoding="ascii") as table:
        for line in table:
            columns = line.split()
            if columns[1:3] == wanted:
                return columns[9] if columns[9] != "0" else None
    return None


def _in_hexadecimal(address: str) -> str:
    host, _, port = address.rpartition(":")
    number = int.from_bytes(socket.inet_aton(host), "little")
    return f"{number:08X}:{int(port):04X}"


def _sockets(pid: int) -> Iterable[str]:
    """The inodes of the sockets of a process."""
    found = set()
    with contextlib.suppress(OSError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                target = os.readlink(f"/proc/{pid}/fd/{descriptor}")
                if target.startswith("socket:["):
                    found.add(target[8:-1])
    return found
