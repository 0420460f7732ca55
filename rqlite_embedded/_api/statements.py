"""The endpoints that run statements: /db/execute, /db/query, /db/request."""

from contextlib import suppress
from time import perf_counter, time_ns

from rqlite_embedded._api.status import ServiceState
from rqlite_embedded._store.execution import BatchError, Mode, StatementBatch, run_queries
from rqlite_embedded._wire.body import NoStatements, RequestStatement, parse_body
from rqlite_embedded._wire.exchange import JSON, TEXT, ServerRequest, ServerResponse
from rqlite_embedded._wire.results import (
    Result,
    ResultFormat,
    encode_response,
    encode_results,
    finish,
)
from rqlite_embedded._wire.values import replace_invalid_utf8

NOT_UTF8 = "string field contains invalid UTF-8"


def execute(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /db/execute, which runs writes."""
    if "queue" in request.params:
        service.counters.add("queued_executions")
        return _write_queued(service, request)

    service.counters.add("executions")
    try:
        statements = _statements(service, request)
        if request.is_text:
            request.body.decode()
    except UnicodeDecodeError:
        return ResponseBuilder(service, request).failed(NOT_UTF8)

    batch = _build_batch(service, request, statements)
    return submit(service, ResponseBuilder(service, request), batch, "execute")


def query(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle GET and POST /db/query, which run reads."""
    service.counters.add("queries")
    statements = _statements(service, request)
    batch = _build_batch(service, request, statements)
    batch.db_timeout = request.params.db_timeout
    return _read(service, request, batch, logged=_is_strong(service, request))


def request(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Handle POST /db/request, which runs a mix of reads and writes."""
    service.counters.add("requests")
    statements = parse_body(request.body)

    is_read = service.database.is_read
    reads_only = all(is_read(statement.sql) for statement in statements if statement.sql)
    batch = _build_batch(service, request, statements)
    if reads_only:  # rqlited never limits a write, because its nodes could disagree
        batch.db_timeout = request.params.db_timeout

    if reads_only and not _is_strong(service, request):
        return _read(service, request, batch, logged=False)
    return submit(service, ResponseBuilder(service, request), batch, "either")


def _statements(service: ServiceState, request: ServerRequest) -> list[RequestStatement]:
    if request.method == "GET":
        return [RequestStatement(request.params.get("q"))]
    if request.is_text:
        return [RequestStatement(replace_invalid_utf8(request.body))]
    return parse_body(request.body)


def _is_strong(service: ServiceState, request: ServerRequest) -> bool:
    level = request.params.level
    if level == "strong" or (level == "linearizable" and not service.linearizable):
        # rqlited also sends the first linearizable read of each term through the Raft log.
        service.linearizable = True
        return True
    return False


def _build_batch(
    service: ServiceState, request: ServerRequest, statements: list[RequestStatement]
) -> StatementBatch:
    params = request.params
    return StatementBatch(
        statements,
        transaction=params.transaction,
        timed=params.timings,
        qualify="qualify_columns" in params,
        time_limit=service.time_limit,
        is_gone=request.is_gone,
        is_direct=request.is_direct,
        foreign_keys=request.foreign_keys,
    )


def _read(
    service: ServiceState, request: ServerRequest, batch: StatementBatch, *, logged: bool
) -> ServerResponse:
    builder = ResponseBuilder(service, request)
    database = service.database

    try:
        batch.check()
        with database.reader() as session:
            results = run_queries(session, batch)
    except BatchError as exc:
        return builder.failed(str(exc))

    raft_index = database.next_index() if logged else 0
    return builder.succeeded(results, raft_index)


def submit(
    service: ServiceState, builder: ResponseBuilder, batch: StatementBatch, mode: Mode
) -> ServerResponse:
    """Run a batch on the write connection and return its response."""
    try:
        results, raft_index = service.database.writer.write(batch, mode)
        return builder.succeeded(results, raft_index)
    except BatchError as exc:
        return builder.failed(str(exc))


def _write_queued(service: ServiceState, request: ServerRequest) -> ServerResponse:
    """Apply a queued write at once, and respond as rqlited does."""
    try:
        statements = parse_body(request.body)
    except NoStatements:
        if "wait" not in request.params:
            raise
        statements = []

    with suppress(BatchError):  # rqlited reports no errors for queued writes either
        batch = StatementBatch(statements, time_limit=service.time_limit)
        batch.foreign_keys = request.foreign_keys
        service.database.writer.write(batch, "execute")
    return ResponseBuilder(service, request).queued(time_ns())


class ResponseBuilder:
    """Builds a request's JSON response from its statement results."""

    def __init__(
        self, service: ServiceState, request: ServerRequest, *, script: bool = False
    ) -> None:
        self._params = request.params
        if script:
            self._shape = ResultFormat()
            self._content_type = TEXT
            self._indexed = False
        else:
            self._shape = request.params.shape
            self._content_type = JSON
            self._indexed = request.params.raft_index

        self._served_by = service.node.served_by
        self._start = perf_counter()

    def succeeded(self, results: list[Result], raft_index: int) -> ServerResponse:
        """Return a response that contains each statement's result."""
        encoded = encode_results(results, self._shape)
        index = raft_index if self._indexed else 0
        text = encode_response(encoded, time=self._time(), raft_index=index)
        return self._respond(text, self._served_by)

    def failed(self, message: str) -> ServerResponse:
        """Return a response with a top-level error and no results."""
        text = encode_response(error=message, time=self._time())
        return self._respond(text, {})

    def queued(self, sequence_number: int) -> ServerResponse:
        """Return a response that acknowledges queued writes."""
        text = encode_response(time=self._time(), sequence_number=sequence_number)
        return self._respond(text, {})

    def _respond(self, text: str, headers: dict[str, str]) -> ServerResponse:
        body = finish(text, pretty=self._params.pretty)
        return ServerResponse(200, self._content_type, body, headers)

    def _time(self) -> float:
        if not self._params.timings:
            return 0.0
        return perf_counter() - self._start
