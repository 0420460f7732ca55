"""Traces by OpenTelemetry: `PyrqliteInstrumentor().instrument()`, or the command `opentelemetry-instrument`.

Each call on a connection is a span, by the conventions for databases; its requests are events of the span.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from urllib.parse import urlsplit

from opentelemetry.instrumentation.instrumentor import BaseInstrumentor
from opentelemetry.trace import SpanKind, Status, StatusCode, get_tracer

from pyrqlite.events import Call, listeners

__all__ = ["PyrqliteInstrumentor"]


class PyrqliteInstrumentor(BaseInstrumentor):
    """Makes a span of each call.

    `instrument(sql=True)` adds the SQL to the spans. It may hold private data, if it is written without parameters.
    """

    def instrumentation_dependencies(self) -> Collection[str]:
        """Return nothing: what this is for is installed with it."""
        return []

    def _instrument(self, **options: Any) -> None:
        self._tracer = get_tracer("pyrqlite", tracer_provider=options.get("tracer_provider"))
        self._sql = bool(options.get("sql"))
        listeners.append(self._trace)

    def _uninstrument(self, **options: Any) -> None:
        listeners.remove(self._trace)

    def _trace(self, call: Call) -> None:
        """Make the span of a call that has ended, in the context of its caller."""
        attributes: dict[str, str | int] = {
            "db.system.name": "rqlite",
            "rqlite.requests": len(call.requests),
            "rqlite.conflicts": call.conflicts,
        }
        if call.operation:
            attributes["db.operation.name"] = call.operation
        if self._sql and call.statement is not None:
            attributes["db.query.text"] = call.statement
        node = urlsplit(call.node or "")
        if node.hostname and node.port:
            attributes |= {"server.address": node.hostname, "server.port": node.port}
        span = self._tracer.start_span(
            call.operation or "rqlite",
            kind=SpanKind.CLIENT,
            attributes=attributes,
            start_time=_nanoseconds(call.began),
        )
        for request in call.requests:
            span.add_event(
                "request",
                {
                    "url.full": request.node + request.target,
                    "http.request.body.size": request.sent_bytes,
                    "http.response.body.size": request.received_bytes,
                    "rqlite.outcome": request.error or str(request.status),
                },
                _nanoseconds(request.began),
            )
        if call.error is not None:
            span.set_attribute("error.type", type(call.error).__qualname__)
            code = getattr(call.error, "sqlite_errorname", None)
            if code:
                span.set_attribute("db.response.status_code", code)
            # A message may quote the statement.
            span.set_status(Status(StatusCode.ERROR, str(call.error) if self._sql else None))
        span.end(_nanoseconds(call.began + call.seconds))


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)
