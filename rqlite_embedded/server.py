"""Servers and handlers, put together from their parts."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .auth import CredentialStore
from .database import EmbeddedDatabase, Fsync
from .http import HttpServer
from .local import locate
from .queued import Settings
from .service import Service
from .status import NodeIdentity

if TYPE_CHECKING:
    from ssl import SSLContext

_MAX_RESULT = 1 << 28
_MAX_STATEMENTS = 500_000
_SHUTDOWN_TIMEOUT = 1.0  # seconds for a statement that cannot be interrupted


@dataclass
class TLS:
    """PEM files; ``ca_cert`` is what certificates of clients are checked against."""

    cert: str
    key: str
    ca_cert: str = ""
    verify_client: bool = False

    def context(self) -> SSLContext:
        """The context of a server."""
        import ssl

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(self.cert, self.key)
        if self.ca_cert:
            context.load_verify_locations(self.ca_cert)
        if self.verify_client:
            context.verify_mode = ssl.CERT_REQUIRED
        return context


@dataclass
class Options:
    """How to serve a database.

    ``auth`` names a credential file; ``time_limit`` is the most that the statements of one request
    may take, in seconds. ``extensions_path`` names SQLite extensions, as rqlited's flag does.
    """

    host: str = "127.0.0.1"
    port: int = 0
    advertised: str = ""
    node_id: str = "1"
    raft_addr: str = "localhost:4002"
    fk: bool = False
    fsync: Fsync = "full"
    extensions: bool = False
    extensions_path: str = ""
    auth: str = ""
    tls: TLS | None = None
    allow_origin: str = ""
    time_limit: float = 60.0
    queue: Settings = field(default_factory=Settings)


class EmbeddedServer:
    """An HTTP server in threads of its own; also a context manager.

    ``path`` is a data directory, created if it is missing; ``file:NAME`` an SQLite file;
    None or ``:memory:`` a temporary database.
    """

    def __init__(
        self, path: str | os.PathLike[str] | None = None, options: Options | None = None
    ) -> None:
        self.options = options or Options()
        self.port = 0
        self._path = path
        self._running: tuple[HttpServer, Service] | None = None

    @property
    def url(self) -> str:
        """Where the API is, without a slash at the end."""
        scheme = "https" if self.options.tls else "http"
        return f"{scheme}://{_address(self.options.host, self.port)}"

    def start(self) -> EmbeddedServer:
        """Serve; return when requests are answered. Raises DatabaseInUse, ExtensionError, OSError."""
        options = self.options
        credentials = CredentialStore.load(options.auth) if options.auth else None
        tls = options.tls.context() if options.tls else None
        node = NodeIdentity(
            node_id=options.node_id, raft_addr=options.raft_addr, tls=tls is not None
        )
        database = EmbeddedDatabase(
            locate(self._path, directory=True),
            fk=options.fk,
            fsync=options.fsync,
            extensions=options.extensions,
            extensions_path=options.extensions_path,
            size_limit=_MAX_RESULT,
        )
        service = Service(
            database,
            node,
            credentials=credentials,
            queue=options.queue,
            allow_origin=options.allow_origin,
            time_limit=options.time_limit,
            max_statements=_MAX_STATEMENTS,
        )
        server = HttpServer(service)
        try:
            self.port = server.start(options.host, options.port, tls)
        except BaseException:
            service.close()
            raise
        node.listens_at(_address(options.host, self.port), options.advertised)
        database.announce(self.url)
        self._running, self._pid = (server, service), os.getpid()
        return self

    def stop(self) -> None:
        """Finish what runs, close the database. A second call, or one in a forked process, does nothing."""
        if self._running is not None and self._pid == os.getpid():
            (server, service), self._running = self._running, None
            server.stop()
            service.close(_SHUTDOWN_TIMEOUT)

    def __enter__(self) -> EmbeddedServer:
        return self.start()

    def __exit__(self, *exception: object) -> None:
        self.stop()


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
