"""Syslog over UDP, TCP and TLS."""

import asyncio
import contextlib
import socket
import ssl
import struct
import sys
from collections import Counter
from typing import Any, Self

from .spool import Spool
from .syslog import MAX_MESSAGE, Framer

_READ_BYTES = 1 << 14
_UDP_BUFFER = 8 << 20  # requested socket buffer size; the kernel may grant less
_SO_MEMINFO = 55  # Linux only: returns nine integers, ending with the dropped datagram count
_CLOSE_SECONDS = 3.0
_ACCEPT_ITERATIONS = 3  # of the event loop, from accepting a connection to the start of its handler


class Receiver:
    """Receives syslog messages and adds them to the spool. Use it with `async with`."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._is_closed = False
        self._servers: list[asyncio.Server] = []
        self._datagrams: list[socket.socket] = []
        self._kernel_drops: Counter[socket.socket] = Counter()
        self._streams: dict[asyncio.Task[Any], asyncio.StreamWriter] = {}

    async def __aenter__(self) -> Self:
        return self

    async def listen_udp(self, host: str, port: int) -> int:
        """Listen for UDP datagrams, one message per datagram, and return the bound port."""
        udp = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
        self._datagrams.append(udp)
        udp.setblocking(False)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _UDP_BUFFER)
        udp.bind((host, port))
        # asyncio's datagram transport reads one datagram per loop iteration, which cannot keep up
        # while a TCP sender is busy.
        asyncio.get_running_loop().add_reader(udp, self._read_datagrams, udp, 1_000)
        return int(udp.getsockname()[1])

    def _read_datagrams(self, udp: socket.socket, limit: int) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(limit):
                octets, address = udp.recvfrom(MAX_MESSAGE)
                if self._spool.is_full:  # UDP has no backpressure
                    self._spool.counters["dropped"] += 1
                else:
                    self._spool.add(octets, address[0])
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # unsupported in some sandboxes
                *_, drops = struct.unpack("9I", udp.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, 36))
                self._spool.counters["dropped"] += drops - self._kernel_drops[udp]
                self._kernel_drops[udp] = drops

    async def listen_tcp(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Accept connections, and return the port."""
        server = await asyncio.start_server(self._read, host, port, ssl=tls, limit=_READ_BYTES)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    async def _read(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._streams[task] = writer
        sender, *_ = writer.get_extra_info("peername") or [""]  # None if already disconnected
        framer = Framer()
        try:
            with contextlib.suppress(OSError):  # the sender may disconnect abruptly
                while octets := await reader.read(_READ_BYTES):
                    while self._spool.is_full and not self._is_closed:
                        await asyncio.sleep(0.02)
                    for message in framer.feed(octets):
                        self._spool.add(message, sender)
        finally:
            for message in framer.end():
                self._spool.add(message, sender)
            del self._streams[task]
            writer.close()

    async def __aexit__(self, *error: object) -> None:
        """Stop listening, half-close the connections and read the remaining data."""
        self._spool.lift_limit()
        for udp in self._datagrams:
            asyncio.get_running_loop().remove_reader(udp)
            self._read_datagrams(udp, 100_000)
            udp.close()
        await self._close_servers()
        for writer in self._streams.values():
            if writer.can_write_eof():  # the TLS transport does not support half-close
                with contextlib.suppress(OSError):  # the sender has just disconnected
                    writer.write_eof()
        if self._streams:
            await asyncio.wait(self._streams, timeout=_CLOSE_SECONDS)
        self._is_closed = True
        for writer in self._streams.values():
            writer.transport.abort()
        await asyncio.gather(*self._streams)

    async def _close_servers(self) -> None:
        """Stop accepting, but first let the accepted connections reach their handlers.

        asyncio drops a connection if its server closes between these two steps.
        """
        for server in self._servers:
            for listener in server.sockets:
                asyncio.get_running_loop().remove_reader(listener.fileno())
        for _ in range(_ACCEPT_ITERATIONS):
            await asyncio.sleep(0)
        for server in self._servers:
            server.close()
