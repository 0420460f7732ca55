"""The endpoints that run statements: /db/execute, /db/query, /db/request, /db/sql."""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING

from .body import BodyError, NoStatements, RequestStatement, TooLarge, parse_body
from .exchange import JSON, TEXT, PendingResponse, ServerRequest, ServerResponse, error
from .execution import BatchError, Runner, StatementBatch, run_executes, run_mixed, run_queries
from .plans import is_plain
from .queued import QueueEntry
from .results import (
    Result,
    ResultFormat,
    encode_response,
    encode_results,
    encode_string,
    finish,
    finish_stored,
)
from .values import replace_invalid_utf8
from .writer import Job

if TYPE_CHECKING:
    from .service import Service

_NOT_JSON = "json: error calling MarshalJSON for type *http.DBResults"
NOT_UTF8 = "string field contains invalid UTF-8"


def execute(service: Service, request: ServerRequest) -> PendingResponse:
    """Handle POST /db/execute, which runs or queues writes."""
    if "queue" in request.params:
        service.counters.add("queued_executions")
        return _enqueue(service, request)
    service.counters.add("executions")
    try:
        statements = _statements(service, request)
        if request.is_text:
            request.body.decode()
    except UnicodeDecodeError:
        return ResponseBuilder(service, request).failed(NOT_UTF8)
    return _write(service, request, statements, run_executes)


def query(service: Service, request: ServerRequest) -> ServerResponse:
    """Handle GET and POST /db/query, which run reads."""
    service.counters.add("queries")
    statements = _statements(service, request)
    return _read(service, request, statements, logged=_is_strong(service, request))


def request(service: Service, request: ServerRequest) -> PendingResponse:
    """Handle POST /db/request, which runs a mix of reads and writes."""
    service.counters.add("requests")
    statements = parse_body(request.body, service.max_statements)
    explains = "noparse" not in request.params
    is_read = service.database.is_read
    reads_only = all(not s.sql or is_read(s.sql, explains=explains) for s in statements)
    if reads_only and not _is_strong(service, request):
        return _read(service, request, statements, logged=False)
    return _write(service, request, statements, run_mixed)


def analyze(service: Service, request: ServerRequest) -> ServerResponse:
    """Handle GET and POST /db/sql. Unlike rqlited, this checks syntax but never rewrites SQL."""
    start = perf_counter()
    if request.method == "POST":
        statements = parse_body(request.body, service.max_statements)
    elif "q" in request.params:
        statements = [RequestStatement(request.params.get("q"))]
    else:
        return error(400, "query not specified")
    entries = ",".join([_analysis(service, statement.sql) for statement in statements])
    time = perf_counter() - start if request.params.timings else 0.0
    text = encode_response(f"[{entries}]", time=time)
    return ServerResponse(200, JSON, finish(text, pretty=request.params.pretty))


def _analysis(service: Service, sql: str) -> str:
    problem = service.database.syntax_error(sql)
    rest = f',"{"error" if problem else "rewritten"}":{encode_string(problem or sql)}'
    return f'{{"original":{encode_string(sql)}{rest if sql else ""}}}'


def _statements(service: Service, request: ServerRequest) -> list[RequestStatement]:
    if request.method == "GET":
        return [RequestStatement(request.params.get("q"))]
    if request.is_text:
        return [RequestStatement(replace_invalid_utf8(request.body))]
    return parse_body(request.body, service.max_statements)


def _is_strong(service: Service, request: ServerRequest) -> bool:
    level = request.params.level
    if level == "strong" or (level == "linearizable" and not service.linearizable):
        # rqlited also sends the first linearizable read of each term through the Raft log.
        service.linearizable = True
        return True
    return False


def _call(
    service: Service, request: ServerRequest, statements: list[RequestStatement]
) -> StatementBatch:
    params = request.params
    return StatementBatch(
        statements,
        transaction=params.transaction,
        timed=params.timings,
        qualify="qualify_columns" in params,
        shape=params.shape,
        returning="noparse" not in params,
        db_timeout=params.db_timeout,
        time_limit=service.time_limit,
        is_gone=request.is_gone,
        is_direct=request.is_direct,
    )


def _read(
    service: Service, request: ServerRequest, statements: list[RequestStatement], *, logged: bool
) -> ServerResponse:
    call = _call(service, request, statements)
    builder = ResponseBuilder(service, request)
    database = service.database
    try:
        call.check()
        with database.reader() as session:
            results = run_queries(session, call)
    except BatchError as exc:
        return builder.failed(str(exc))
    return builder.succeeded(results, database.next_index() if logged else 0)


def _write(
    service: Service, request: ServerRequest, statements: list[RequestStatement], run: Runner
) -> PendingResponse:
    call = _call(service, request, statements)
    builder = ResponseBuilder(service, request)
    shareable = not call.db_timeout and all(is_plain(s.sql) for s in statements)
    return submit(service, builder, Job(call, run, shareable=shareable))


def submit(service: Service, builder: ResponseBuilder, job: Job) -> PendingResponse:
    """Submit a job to the writer and return its pending response."""
    try:
        job.call.check()
    except BatchError as exc:
        return builder.failed(str(exc))
    service.database.writer.submit(job)

    def wait() -> ServerResponse:
        service.database.writer.wait(job)
        return builder.failed(job.error) if job.error else builder.succeeded(job.results, job.index)

    return wait


def _enqueue(service: Service, request: ServerRequest) -> ServerResponse:
    wait = "wait" in request.params
    try:
        statements = parse_body(request.body, service.max_statements)
    except BodyError as exc:
        if isinstance(exc, TooLarge) or (isinstance(exc, NoStatements) and not wait):
            raise
        statements = []  # malformed bodies are accepted and discarded
    entry = QueueEntry(
        statements, len(request.body) + sum(200 + 40 * len(s.args) for s in statements)
    )
    builder = ResponseBuilder(service, request)
    service.queue.put(entry)
    if wait and not service.queue.wait(entry, request.params.duration("timeout", 30.0)):
        return error(408, "queue wait timeout")
    return builder.queued(entry.sequence_number)


class ResponseBuilder:
    """Builds a request's JSON response from its statement results."""

    def __init__(self, service: Service, request: ServerRequest, *, script: bool = False) -> None:
        self._params = params = request.params
        self._shape = ResultFormat() if script else params.shape
        self._content_type = TEXT if script else JSON
        self._indexed = params.raft_index and not script
        self._served_by = service.node.served_by
        self._start = perf_counter()

    def succeeded(self, results: list[Result], raft_index: int) -> ServerResponse:
        """Return a response that contains each statement's result."""
        try:
            encoded = encode_results(results, self._shape)
        except OverflowError as exc:
            response = error(500, f"{_NOT_JSON}: json: unsupported value: {exc}")
            response.headers.update(self._served_by)
            return response
        index = raft_index if self._indexed else 0
        text = encode_response(encoded, time=self._time(), raft_index=index)
        response = self._respond(text, self._served_by)
        if "\0" in text:
            response.chunks = finish_stored(text, results)
        return response

    def failed(self, message: str) -> ServerResponse:
        """Return a response with a top-level error and no results."""
        return self._respond(encode_response(error=message, time=self._time()), {})

    def queued(self, sequence_number: int) -> ServerResponse:
        """Return a response that acknowledges queued writes."""
        text = encode_response(time=self._time(), sequence_number=sequence_number)
        return self._respond(text, {})

    def _respond(self, text: str, headers: dict[str, str]) -> ServerResponse:
        body = finish(text, pretty=self._params.pretty)
        return ServerResponse(200, self._content_type, body, headers)

    def _time(self) -> float:
        return perf_counter() - self._start if self._params.timings else 0.0
