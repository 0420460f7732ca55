"""The types of the transport fixtures, and a sink for downloads."""

import ssl
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pyrqlite._transport.sans_io import Transport

MakeTransport = Callable[..., Transport]


@dataclass(frozen=True)
class Certificates:
    """PEM files for two certificate authorities and a client, and server-side TLS contexts."""

    ca: Path
    other_ca: Path
    client: Path
    client_cert: Path
    client_key: Path
    server: ssl.SSLContext
    wrong_name: ssl.SSLContext
    mutual_tls: ssl.SSLContext


class Sink:
    """A download that raises `fail` at the first chunk."""

    def __init__(self, fail: BaseException | None = None) -> None:
        self.taken = bytearray()
        self.lengths: list[int | None] = []
        self._fail = fail

    def begin(self, length: int | None) -> None:
        self.lengths.append(length)
        self.taken.clear()

    def write(self, chunk: bytes) -> None:
        if self._fail is not None:
            raise self._fail
        self.taken += chunk
