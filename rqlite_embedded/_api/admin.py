"""Administrative endpoints: status, backup, restore and cluster membership."""

import json
from functools import partial
from time import perf_counter
from typing import Any

from rqlite_embedded._api import status as state
from rqlite_embedded._api.statements import NOT_UTF8, ResponseBuilder, submit
from rqlite_embedded._api.status import ServiceState
from rqlite_embedded._store import backups
from rqlite_embedded._store.execution import StatementBatch
from rqlite_embedded._wire.body import RequestStatement
from rqlite_embedded._wire.exchange import JSON, TEXT, ServerRequest, ServerResponse, error
from rqlite_embedded._wire.results import encode_response, finish

_MAX_TEXT = 1 << 28
_UNKNOWN_NODE = {"error": "node not found in cluster"}
_encode = partial(json.dumps, ensure_ascii=False, separators=(",", ":"))


def readyz(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET /readyz."""
    if "noleader" in request.params:
        return ServerResponse(200, TEXT, b"[+]node ok")

    checks = [b"[+]node ok", b"[+]leader ok", b"[+]store ok"]
    if "sync" in request.params:
        checks.append(b"[+]sync ok")
    checks.append(b"[+]db ok")
    return ServerResponse(200, TEXT, b"\n".join(checks))


def status(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET /status."""
    key = request.params.get("key")
    document = state.report(service)
    if key:
        section = state.select(document, key)
        text = _encode(section, sort_keys=True)
        return ServerResponse(200, JSON, finish(text))
    return _json(request, document)


def nodes(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET /nodes, in the default format or the `ver=2` format."""
    node = _describe(service)
    if request.params.get("ver") == "2":
        return _json(request, {"nodes": [node]})
    return _json(request, {service.node.node_id: node})


def leader(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET and POST /leader. The only node is always the leader and cannot step down."""
    if request.method == "GET":
        return _json(request, _describe(service))

    try:
        node_id = _wanted_leader(request.body)
    except ValueError as exc:
        return error(400, f"invalid JSON: {exc}")

    if node_id == service.node.node_id:
        return _json(request, {"error": "cannot step down to the current Leader"}, 500)
    if node_id:
        return _json(request, _UNKNOWN_NODE, 404)
    if "wait" in request.params:
        return _json(request, {"error": "cannot find peer"}, 500)
    return ServerResponse(200, JSON, b"", service.node.served_by)


def _wanted_leader(body: bytes) -> str:
    requested = json.loads(body.decode("utf-8", "replace").strip() or "null")
    if requested is None:
        return ""
    if not isinstance(requested, dict):
        raise ValueError("not an object")

    fields = {name.lower(): value for name, value in requested.items()}
    node_id = fields.get("id") or ""
    if not isinstance(node_id, str):
        raise ValueError("id is not a string")
    return node_id


def remove(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle DELETE /remove. There are no other nodes, so a valid request does nothing."""
    if _node_id(request.body) is None:
        return ServerResponse(400, JSON)
    return ServerResponse(200, JSON, b"", service.node.served_by)


def change_suffrage(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /promote and /demote. The only node is a voter, and must remain one."""
    node_id = _node_id(request.body)
    if node_id is None:
        return ServerResponse(400, JSON)
    if node_id != service.node.node_id:
        return _json(request, _UNKNOWN_NODE, 404)
    if request.path.startswith("/demote"):
        return _json(request, {"error": "need at least one voter in configuration"}, 500)
    return ServerResponse(200, JSON, b"", service.node.served_by)


def _node_id(body: bytes) -> str | None:
    """Return the ID in a body of the form `{"id": ...}`, or None if the body is invalid."""
    try:
        requested = json.loads(body)
    except ValueError:
        return None

    match requested:
        case {"id": str() | None as node_id, **others} if not others:
            return node_id or ""
    return None


def snapshot(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /snapshot by checkpointing the write-ahead log."""
    has_new_entries = service.database.checkpoint()
    return ServerResponse(200 if has_new_entries else 204)


def variables(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET /debug/vars."""
    requested = request.params.get("key")
    maps = {"http": service.counters.snapshot(), "store": {"index": service.database.index}}
    if requested:
        maps = {name: value for name, value in maps.items() if name == requested}
    return _json(request, maps)


def backup(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET /db/backup."""
    params = request.params
    form = params.get("fmt").lower()
    if form not in ("sql", "delete"):
        form = "binary"
    if "vacuum" in params and form != "binary":
        return error(400, "invalid backup format")

    chunks = backups.make(service.database, form, vacuum="vacuum" in params, tables=params.tables())
    if "compress" in params:
        chunks = backups.compress(chunks)

    content_type = "application/sql" if form == "sql" else "application/octet-stream"
    return ServerResponse(200, content_type, chunks=chunks)


def load(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /db/load, whose body is a database file or an SQL script."""
    if backups.looks_like_sqlite(request.peek(backups.HEADER_SIZE)):
        body = finish(encode_response(), pretty=request.params.pretty)
        success = ServerResponse(200, TEXT, body, service.node.served_by)
        return _replace(service, request, success)

    # The response to a script ignores the `associative` and `raft_index` parameters.
    builder = ResponseBuilder(service, request, script=True)
    text = request.peek(_MAX_TEXT + 1)
    if len(text) > _MAX_TEXT:
        return error(413, "the SQL text is too large: load a database file")
    try:
        sql = text.decode()
    except UnicodeDecodeError:
        return builder.failed(NOT_UTF8)

    batch = StatementBatch(
        [RequestStatement(sql)],
        timed=request.params.timings,
        roll_back_on_error=True,
        time_limit=service.time_limit,
        is_gone=request.is_gone,
        foreign_keys=request.foreign_keys,
    )
    return submit(service, builder, batch, "execute")


def boot(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /boot by replacing the database with the uploaded file."""
    head = request.peek(backups.HEADER_SIZE)
    if len(head) < backups.HEADER_SIZE:
        return error(503, "EOF")
    if not backups.looks_like_sqlite(head):
        return error(400, "invalid SQLite data")

    return _replace(service, request, ServerResponse())


def _replace(
    service: ServiceState, request: ServerRequest, success: ServerResponse
) -> ServerResponse:
    try:
        backups.replace(service.database, request.chunks(), service.time_limit)
    except backups.InvalidDatabase as exc:
        return error(503 if request.path == "/boot" else 500, str(exc))
    return success


def _describe(service: ServiceState) -> dict[str, Any]:
    """Return this node's entry for /nodes and /leader.

    The response time in the entry is the time it took to borrow a read-only session.
    """
    start = perf_counter()
    with service.database.reader():
        return service.node.describe(perf_counter() - start)


def _json(request: ServerRequest, document: Any, code: int = 200) -> ServerResponse:
    body = finish(_encode(document), pretty=request.params.pretty)
    return ServerResponse(code, JSON, body)
