"""Validate, authorize and route API requests.

This layer is transport-independent. Both the HTTP server and `open_database` use it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import BinaryIO

from . import admin, statements
from .auth import CredentialStore
from .body import BodyError, RequestStatement
from .database import EmbeddedDatabase
from .exchange import JSON, PendingResponse, ServerRequest, ServerResponse, complete, error
from .execution import BatchError, StatementBatch, run_executes
from .params import ParameterError, parse_params, unescape
from .queued import Settings, WriteQueue
from .results import Chunks
from .status import Counters, NodeIdentity
from .writer import Job


class Service:
    """Handles API requests for one database. Thread-safe."""

    def __init__(
        self,
        database: EmbeddedDatabase,
        node: NodeIdentity,
        *,
        credentials: CredentialStore | None = None,
        queue: Settings | None = None,
        allow_origin: str = "",
        time_limit: float = inf,
        max_statements: float = inf,
    ) -> None:
        self.database = database
        self.node = node
        self.credentials = credentials
        self.allow_origin = allow_origin
        self.time_limit = time_limit
        self.max_statements = max_statements
        self.counters = Counters()
        self.queue = WriteQueue(queue or Settings(), self._write_queued)
        self.linearizable = False  # whether a read has gone through the emulated Raft log yet
        self.headers = self._common_headers()

    def stream(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        upload: BinaryIO | None,
        is_gone: Callable[[], bool] | None = None,
    ) -> tuple[int, dict[str, str], Chunks]:
        """Handle one request in the calling thread, and return `(status, headers, chunks)`.

        If `upload` is given, the request body starts in `body` and continues in that file.
        """
        lowered = {name.lower(): value for name, value in headers.items()}
        pending_response = self.admit(method, target, lowered)
        if isinstance(pending_response, ServerRequest):
            pending_response.body, pending_response.upload = body, upload
            pending_response.is_gone, pending_response.is_direct = is_gone, True
            if upload is not None and not self.takes_files(pending_response):
                pending_response.body, pending_response.upload = (
                    b"".join(pending_response.chunks()),
                    None,
                )
            pending_response = complete(self.respond(pending_response))
        sent = {**self.headers, **pending_response.headers}
        if pending_response.content_type:
            sent["Content-Type"] = pending_response.content_type
        return (
            pending_response.status,
            sent,
            pending_response.chunks or (chunk for chunk in [pending_response.body]),
        )

    def refuse_site(self, headers: Mapping[str, str]) -> ServerResponse | None:
        """Return a 403 response for a cross-site browser request, or None to allow the request.

        `Origin` and `Sec-Fetch-Site` identify cross-site requests. To prevent DNS rebinding when
        authentication is off, a browser's `Host` must be an IP address, a name without dots, or the
        server's configured name.
        """
        host, origin = headers.get("host", "").lower(), headers.get("origin", "").lower()
        if origin:
            own = self.allow_origin.lower() in ("*", origin) or origin.partition("://")[2] == host
        else:
            own = headers.get("sec-fetch-site") not in ("cross-site", "same-site")
        if not own:
            return error(403, "cross-origin request denied: allow it with -http-allow-origin")
        if not origin and not headers.get("user-agent", "").startswith("Mozilla/"):
            return None  # not a browser
        name = _name(host)
        names = ("", _name(self.node.api_addr), _name(self.node.bind_addr))
        if self.credentials or name in names or "." not in name or name.replace(".", "").isdigit():
            return None
        return error(403, f"unrecognized host name {name}: set it with -http-adv-addr")

    def admit(
        self, method: str, target: str, headers: Mapping[str, str]
    ) -> ServerRequest | ServerResponse:
        """Validate and authorize a request before its body is read.

        Return the accepted request or an error response. Header names must be lowercase.
        """
        if method == "OPTIONS":
            return ServerResponse()
        raw_path, _, query = target.partition("?")
        try:
            params = parse_params(query)
            path = unescape(raw_path, plus=False)
        except ParameterError as exc:
            return error(400, str(exc))
        route = _find_route(path)
        if route is None:
            return ServerResponse(404)
        if not self.allows(headers, *route.permissions):
            return ServerResponse(401, route.content_type)
        if route.methods is not None and method not in route.methods:
            return ServerResponse(405, route.content_type)
        return ServerRequest(method, path, params, headers)

    def respond(self, request: ServerRequest) -> PendingResponse:
        """Dispatch an accepted request to its endpoint in the calling thread."""
        route = _find_route(request.path)
        assert route is not None
        try:
            return route.handler(self, request)
        except BodyError as exc:
            return error(400, str(exc))

    @staticmethod
    def takes_files(request: ServerRequest) -> bool:
        """Return whether the endpoint accepts a database file as its body."""
        return request.path in ("/db/load", "/boot")

    def allows(self, headers: Mapping[str, str], *permissions: str) -> bool:
        """Return whether the credentials in `headers` grant all of `permissions`."""
        if self.credentials is None:
            return True
        return self.credentials.allow(headers.get("authorization", ""), *permissions)

    def close(self, timeout: float = -1) -> None:
        """Flush the write queue and close the database, allowing `timeout` seconds for each."""
        self.queue.close(timeout)
        self.database.close(timeout)

    def _common_headers(self) -> dict[str, str]:
        headers = {
            "X-Rqlite-Version": self.node.version,
            "Access-Control-Allow-Methods": "OPTIONS, GET, POST",
            "Access-Control-Allow-Headers": "Content-Type",
        }
        if self.allow_origin:
            headers["Access-Control-Allow-Origin"] = self.allow_origin
        if self.credentials is not None:
            headers["Access-Control-Allow-Headers"] = "Content-Type, Authorization"
            headers["Access-Control-Allow-Credentials"] = "true"
            headers["Www-Authenticate"] = 'Basic realm="rqlite"'
        return headers

    def _write_queued(self, statements: list[RequestStatement]) -> None:
        call = StatementBatch(
            statements, self.queue.settings.transaction, time_limit=self.time_limit
        )
        try:
            call.check()
        except BatchError:
            self.counters.add("queued_executions_failed")
            return
        job = self.database.writer.submit(Job(call, run_executes, shareable=False))
        self.database.writer.wait(job, ignore_time_limit=True)
        self.counters.add("queued_executions_failed" if job.error else "queued_executions_ok")


def _name(address: str) -> str:
    """Return the lowercase host from a `host:port` string.

    Return an empty string if the host is an IPv6 address.
    """
    return "" if address.startswith("[") else address.partition(":")[0].lower()


@dataclass(frozen=True)
class Route:
    """An endpoint's handler and access rules.

    If `methods` is None, every HTTP method is allowed. `content_type` is the Content-Type of the
    endpoint's 401 and 405 responses.
    """

    handler: Callable[[Service, ServerRequest], PendingResponse]
    permissions: tuple[str, ...] = ()
    methods: frozenset[str] | None = frozenset(("GET",))
    content_type: str = ""


_POST = frozenset(("POST",))
_BOTH = frozenset(("GET", "POST"))
_PREFIXES = {
    "/db/execute": Route(statements.execute, ("execute",), _POST, JSON),
    "/db/query": Route(statements.query, ("query",), _BOTH, JSON),
    "/db/request": Route(statements.request, ("query", "execute"), _POST, JSON),
    "/db/backup": Route(admin.backup, ("backup",)),
    "/db/load": Route(admin.load, ("load",), _POST),
    "/db/sql": Route(statements.analyze, ("query",), _BOTH, JSON),
    "/remove": Route(admin.remove, ("remove",), frozenset(("DELETE",))),
    "/status": Route(admin.status, ("status",), content_type=JSON),
    "/nodes": Route(admin.nodes, ("status",), content_type=JSON),
    "/readyz": Route(admin.readyz, ("ready",)),
}
_EXACT = {
    **_PREFIXES,
    "/boot": Route(admin.boot, ("load",), _POST),
    "/snapshot": Route(admin.snapshot, ("snapshot",), _POST),
    "/reap": Route(admin.reap, ("snapshot",), _POST),
    "/leader": Route(admin.leader, ("leader-ops",), _BOTH, JSON),
    "/debug/vars": Route(admin.variables, ("status",), None, JSON),
}


def _find_route(path: str) -> Route | None:
    return _EXACT.get(path) or next((r for p, r in _PREFIXES.items() if path.startswith(p)), None)
