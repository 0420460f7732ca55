"""Simulated one-way and two-way partitions between nodes.

Each node advertises a relay in front of its Raft port. The relay identifies the calling node by
looking up the owner of the peer socket in Linux's /proc.
"""

import socket
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import ThreadingTCPServer

from tests.support.rqlited import RqlitedNode, wait_until

_SOCKETS = Path("/proc/self/net/tcp")
CAN_TELL_NODES_APART = _SOCKETS.exists() and Path("/proc/self/fd").exists()
Link = tuple[RqlitedNode, RqlitedNode]


class Network(ExitStack):
    """Relays Raft traffic. Data on a cut link is held until `repair()`.

    A cut produces no errors: connections stay open and new connections are accepted.
    """

    def __init__(self) -> None:
        super().__init__()
        self._nodes: list[RqlitedNode] = []
        self._cut: set[Link] = set()
        self._changed = threading.Condition()
        self.callback(self.repair)  # so that the threads end with their connections

    def add(self, node: RqlitedNode) -> str:
        """Create a relay for a node that has not started yet. Return the address to advertise."""
        self._nodes.append(node)
        relay = ThreadingTCPServer(("127.0.0.1", 0), lambda client, *_: self._carry(client, node))
        relay.daemon_threads = True
        self.enter_context(relay)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        self.callback(relay.shutdown)
        return f"127.0.0.1:{relay.server_address[1]}"

    def cut(self, *links: Link) -> None:
        """Block traffic for each (sender, receiver) pair."""
        self._cut.update(links)

    def part(self, one: RqlitedNode, *others: RqlitedNode) -> None:
        """Block traffic between `one` and `others` in both directions."""
        self.cut(*((one, other) for other in others), *((other, one) for other in others))

    def isolate(self, node: RqlitedNode) -> None:
        """Disconnect a node from all other nodes."""
        self.part(node, *(other for other in self._nodes if other is not node))

    def repair(self) -> None:
        """Restore all links and deliver the held data."""
        with self._changed:
            self._cut.clear()
            self._changed.notify_all()

    def _carry(self, client: socket.socket, node: RqlitedNode) -> None:
        """Relay one connection until it closes."""
        with socket.socket() as server, suppress(OSError):
            [caller] = wait_until(lambda: self._callers(client), what="the caller is known")
            if caller is None:
                return

            self._wait_for((caller, node))
            server.connect(("127.0.0.1", node.raft_port))
            back = threading.Thread(target=self._pass_all, args=(server, client, (node, caller)))
            back.start()  # it inherits `daemon`
            self._pass_all(client, server, (caller, node))
            back.join()

    def _pass_all(self, source: socket.socket, target: socket.socket, link: Link) -> None:
        """Relay data in one direction, including the end of the stream."""
        try:
            while data := source.recv(65536):
                self._wait_for(link)
                target.sendall(data)
            self._wait_for(link)
            target.shutdown(socket.SHUT_WR)
        except OSError:
            for end in source, target:
                with suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

    def _wait_for(self, link: Link) -> None:
        with self._changed:
            self._changed.wait_for(lambda: link not in self._cut)

    def _callers(self, client: socket.socket) -> list[RqlitedNode | None]:
        """Return the node that opened a connection, or [None] if it has closed its socket.

        The list is empty while the PID of a starting node is not recorded yet.
        """
        ends = [f"0100007F:{port:04X}" for _, port in (client.getpeername(), client.getsockname())]
        for columns in map(str.split, _SOCKETS.read_text().splitlines()):
            if columns[1:3] == ends and columns[9] != "0":
                return [node for node in self._nodes if _has_socket(node, inode=columns[9])]
        return [None]


def _has_socket(node: RqlitedNode, inode: str) -> bool:
    descriptors = Path(f"/proc/{node.pid}/fd").glob("*") if node.running else ()
    return any(descriptor.resolve().name == f"socket:[{inode}]" for descriptor in descriptors)
