"""The web interface and its JSON API."""

import base64
import contextlib
import ipaddress
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

import pyrqlite

from .query import HELP, QueryError, parse
from .spool import Spool
from .store import Store

_MAX_LINES = 1_000
# Log lines are untrusted. These headers block scripts even if a line were rendered as HTML.
_HEADERS = {
    "Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}


def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach the address."""
    with contextlib.suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"


def make_app(store: Store, spool: Spool, login: str | None = None) -> Starlette:
    """Create the web application. `login` is `user:password`, or None for no authentication."""

    async def search(request: Request) -> Response:
        """Return lines that match `q`. To paginate, pass a line ID as `before` or `after`."""
        options = {}
        for name in {"limit", "before", "after"} & set(request.query_params):
            if not re.fullmatch(r"\d{1,18}", request.query_params[name]):
                return JSONResponse({"error": f"{name} must be a whole number"}, 400)
            options[name] = int(request.query_params[name])
        options["limit"] = min(max(options.get("limit", 100), 1), _MAX_LINES)
        query = parse(request.query_params.get("q", ""), time.time())
        return JSONResponse(await store.search(query, **options))

    async def histogram(request: Request) -> Response:
        query = parse(request.query_params.get("q", ""), time.time())
        return JSONResponse(await store.histogram(query))

    async def language(request: Request) -> Response:
        return PlainTextResponse(HELP)

    async def metrics(request: Request) -> Response:
        counters = [f"logs_{name}_lines_total {n}\n" for name, n in spool.counters.items()]
        return PlainTextResponse("".join(counters) + f"logs_spool_bytes {spool.bytes}\n")

    async def guard(
        request: Request, respond: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        expected = f"Basic {base64.b64encode((login or '').encode()).decode()}".encode()
        credentials = request.headers.get("authorization", "").encode()
        host = re.sub(r":\d+$", "", request.headers.get("host", "")).strip("[]")
        response: Response
        if login is None and not is_loopback(host):
            # Protect against DNS rebinding.
            response = PlainTextResponse("set LOGS_LOGIN to allow this host name\n", 400)
        elif login is None or secrets.compare_digest(credentials, expected):
            response = await respond(request)
        else:
            challenge = {"WWW-Authenticate": 'Basic realm="logs", charset="UTF-8"'}
            response = PlainTextResponse("authentication required\n", 401, challenge)
        response.headers.update(_HEADERS)
        return response

    return Starlette(
        routes=[
            Route("/search", search),
            Route("/histogram", histogram),
            Route("/help", language),
            Route("/metrics", metrics),
            Mount("/", StaticFiles(directory=Path(__file__).parent / "page", html=True)),
        ],
        middleware=[Middleware(BaseHTTPMiddleware, dispatch=guard)],
        exception_handlers={
            QueryError: _query_error,
            pyrqlite.OperationalError: _store_error,
        },
    )


async def _query_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, QueryError)
    return JSONResponse({"error": str(error), "start": error.start, "end": error.end}, 400)


async def _store_error(request: Request, error: Exception) -> Response:
    return JSONResponse({"error": f"database request failed: {error}"}, 503)
