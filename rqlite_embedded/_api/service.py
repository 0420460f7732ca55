"""Validate, authorize and route API requests.

This layer is transport-independent. Both the HTTP server and `open_database` use it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import BinaryIO
from urllib.parse import unquote

from rqlite_embedded._api import admin, statements
from rqlite_embedded._api.status import ServiceState
from rqlite_embedded._wire.body import BodyError
from rqlite_embedded._wire.exchange import JSON, ServerRequest, ServerResponse, error
from rqlite_embedded._wire.params import ParameterError, parse_params
from rqlite_embedded._wire.results import Chunks


class Service(ServiceState):
    """Handles API requests for one database. Thread-safe."""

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
        request = self.admit(method, target, lowered)
        if isinstance(request, ServerRequest):
            request.body = body
            request.upload = upload
            request.is_gone = is_gone
            request.is_direct = True
            response = self.respond(request)
        else:
            response = request

        chunks = response.chunks or (chunk for chunk in [response.body])
        return response.status, self.headers_of(response), chunks

    def refuse_site(self, headers: Mapping[str, str]) -> ServerResponse | None:
        """Return a 403 response for a cross-site browser request, or None to allow the request.

        `Origin` and `Sec-Fetch-Site` identify cross-site requests. To prevent DNS rebinding when
        authentication is off, a browser's `Host` must be an IP address, a name without dots, or the
        server's configured name.
        """
        host = headers.get("host", "").lower()
        origin = headers.get("origin", "").lower()

        if origin:
            is_same_origin = origin.partition("://")[2] == host
            is_allowed = is_same_origin or self.allow_origin.lower() in ("*", origin)
        else:
            is_allowed = headers.get("sec-fetch-site") not in ("cross-site", "same-site")
        if not is_allowed:
            return error(403, "cross-origin request denied: allow it with -http-allow-origin")

        if not origin and not headers.get("user-agent", "").startswith("Mozilla/"):
            return None  # not a browser
        if self.credentials:
            return None

        name = _host_name(host)
        own_names = ("", _host_name(self.node.api_addr), _host_name(self.node.bind_addr))
        is_ip_address = name.replace(".", "").isdigit()
        if name in own_names or "." not in name or is_ip_address:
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

        path, _, query = target.partition("?")
        try:
            params = parse_params(query)
        except ParameterError as exc:
            return error(400, str(exc))

        path = unquote(path)
        route = _find_route(path)
        if route is None:
            return ServerResponse(404)

        authorization = headers.get("authorization", "")
        if self.credentials and not self.credentials.allow(authorization, *route.permissions):
            return ServerResponse(401, route.content_type)
        if route.methods is not None and method not in route.methods:
            return ServerResponse(405, route.content_type)
        return ServerRequest(method, path, params, headers)

    def respond(self, request: ServerRequest) -> ServerResponse:
        """Dispatch an accepted request to its endpoint in the calling thread."""
        route = _find_route(request.path)
        assert route is not None
        if not request.takes_files:
            request.body = b"".join(request.chunks())

        try:
            return route.handler(self, request)
        except BodyError as exc:
            return error(400, str(exc))

    def headers_of(self, response: ServerResponse) -> dict[str, str]:
        """Return a response's headers, including those that all responses carry."""
        headers = {
            "X-Rqlite-Version": self.node.version,
            "Access-Control-Allow-Methods": "OPTIONS, GET, POST, DELETE",
            "Access-Control-Allow-Headers": "Content-Type",
        }

        if self.allow_origin:
            headers["Access-Control-Allow-Origin"] = self.allow_origin
        if self.credentials is not None:
            headers["Access-Control-Allow-Headers"] = "Content-Type, Authorization"
            headers["Access-Control-Allow-Credentials"] = "true"
            headers["Www-Authenticate"] = 'Basic realm="rqlite"'
        if response.content_type:
            headers["Content-Type"] = response.content_type
        return headers | response.headers


def _host_name(address: str) -> str:
    """Return the lowercase host from a `host:port` string.

    Return an empty string if the host is an IPv6 address.
    """
    if address.startswith("["):
        return ""
    return address.partition(":")[0].lower()


@dataclass(frozen=True)
class Route:
    """An endpoint's handler and access rules.

    If `methods` is None, every HTTP method is allowed. `content_type` is the Content-Type of the
    endpoint's 401 and 405 responses.
    """

    handler: Callable[[Service, ServerRequest], ServerResponse]
    permissions: tuple[str, ...] = ()
    methods: frozenset[str] | None = frozenset(("GET",))
    content_type: str = ""


_POST = frozenset(("POST",))
_GET_OR_POST = frozenset(("GET", "POST"))
_PREFIXES = {
    "/db/execute": Route(statements.execute, ("execute",), _POST, JSON),
    "/db/query": Route(statements.query, ("query",), _GET_OR_POST, JSON),
    "/db/request": Route(statements.request, ("query", "execute"), _POST, JSON),
    "/db/backup": Route(admin.backup, ("backup",)),
    "/db/load": Route(admin.load, ("load",), _POST),
    "/remove": Route(admin.remove, ("remove",), frozenset(("DELETE",)), JSON),
    "/promote": Route(admin.change_suffrage, ("promote",), _POST, JSON),
    "/demote": Route(admin.change_suffrage, ("demote",), _POST, JSON),
    "/status": Route(admin.status, ("status",), content_type=JSON),
    "/nodes": Route(admin.nodes, ("status",), content_type=JSON),
    "/readyz": Route(admin.readyz, ("ready",)),
}
_EXACT = {
    **_PREFIXES,
    "/boot": Route(admin.boot, ("load",), _POST),
    "/snapshot": Route(admin.snapshot, ("snapshot",), _POST),
    "/leader": Route(admin.leader, ("leader-ops",), _GET_OR_POST, JSON),
    "/debug/vars": Route(admin.variables, ("status",), None, JSON),
}


def _find_route(path: str) -> Route | None:
    if path in _EXACT:
        return _EXACT[path]

    for prefix, route in _PREFIXES.items():
        if path.startswith(prefix):
            return route
    return None
