"""Traces and metrics: `PyrqliteInstrumentor().instrument()`, or the command `opentelemetry-instrument`.

Each call on a connection is a span, by OpenTelemetry's conventions for databases; its requests are events of the
span. The conventions also define the metric of its duration. Metrics that they lack begin with `rqlite.client`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from urllib.parse import urlsplit

from opentelemetry.instrumentation.instrumentor import BaseInstrumentor
from opentelemetry.metrics import CallbackOptions, Meter, Observation, get_meter
from opentelemetry.trace import SpanKind, Status, StatusCode, get_tracer

from pyrqlite._replica.readiness import replica_ages
from pyrqlite.events import Call, listeners

__all__ = ["PyrqliteInstrumentor"]

# In seconds, as the conventions advise. The default buckets are meant for milliseconds.
_BUCKETS = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0)
_SYSTEM = {"db.system.name": "rqlite"}


class PyrqliteInstrumentor(BaseInstrumentor):
    """Makes a span of each call, and adds the call to the metrics.

    `instrument()` takes a `tracer_provider` and a `meter_provider`; the defaults are the global ones.
    `instrument(sql=True)` adds the SQL to the spans. It may hold private data, if it is written without parameters.
    """

    def instrumentation_dependencies(self) -> Collection[str]:
        """Return nothing: what this is for is installed with it."""
        return []

    def _instrument(self, **options: Any) -> None:
        self._tracer = get_tracer("pyrqlite", tracer_provider=options.get("tracer_provider"))
        self._sql = bool(options.get("sql"))
        meter = get_meter("pyrqlite", meter_provider=options.get("meter_provider"))
        self._metrics = _Metrics(meter)
        listeners.extend([self._trace, self._metrics.record])

    def _uninstrument(self, **options: Any) -> None:
        listeners.remove(self._trace)
        listeners.remove(self._metrics.record)

    def _trace(self, call: Call) -> None:
        """Make the span of a call that has ended, in the context of its caller."""
        attributes: dict[str, str | int] = {
            **_attributes(call),
            "rqlite.requests": len(call.requests),
            "rqlite.conflicts": call.conflicts,
        }
        if self._sql and call.statement is not None:
            attributes["db.query.text"] = call.statement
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
            # A message may quote the statement.
            span.set_status(Status(StatusCode.ERROR, str(call.error) if self._sql else None))
        span.end(_nanoseconds(call.began + call.seconds))


class _Metrics:
    """The instruments of one meter."""

    def __init__(self, meter: Meter) -> None:
        self._duration = meter.create_histogram(
            "db.client.operation.duration",
            "s",
            "Duration of database client operations.",
            explicit_bucket_boundaries_advisory=_BUCKETS,
        )
        self._lock_wait = meter.create_histogram(
            "rqlite.client.lock.wait_time",
            "s",
            "Time that a call took to get its locks, or to give up.",
            explicit_bucket_boundaries_advisory=_BUCKETS,
        )
        self._conflicts = meter.create_counter(
            "rqlite.client.conflicts",
            "{conflict}",
            "Changes by other clients to what a transaction uses.",
        )
        self._retries = meter.create_counter(
            "rqlite.client.retries", "{retry}", "Retries after a failure, an election or a restart."
        )
        self._leader_changes = meter.create_counter(
            "rqlite.client.leader_changes",
            "{change}",
            "Changes of leader that the driver has seen.",
        )
        meter.create_observable_gauge(
            "rqlite.client.replica.age",
            [_observe_ages],
            "s",
            "Time since the local replica was last known to be up to date.",
        )

    def record(self, call: Call) -> None:
        """Add a call that has ended."""
        attributes = _attributes(call)
        self._duration.record(call.seconds, attributes)
        if call.lock_seconds is not None:
            self._lock_wait.record(call.lock_seconds, attributes)
        # Each counter is one series that begins at 0: Prometheus sees no increase in one that begins at 1.
        self._conflicts.add(call.conflicts, _SYSTEM)
        self._retries.add(call.retries, _SYSTEM)
        self._leader_changes.add(call.leader_changes, _SYSTEM)


def _observe_ages(_: CallbackOptions) -> list[Observation]:
    # A meter keeps its gauges after `uninstrument`.
    ages = replica_ages() if PyrqliteInstrumentor().is_instrumented_by_opentelemetry else {}  # type: ignore[no-untyped-call]
    return [Observation(age, {**_SYSTEM, "file.path": path}) for path, age in ages.items()]


def _attributes(call: Call) -> dict[str, str | int]:
    """Return the attributes that spans and metrics share. Each has few values, and no private data."""
    attributes: dict[str, str | int] = {**_SYSTEM}
    if call.operation:
        attributes["db.operation.name"] = call.operation
    node = urlsplit(call.node or "")
    if node.hostname and node.port:
        attributes |= {"server.address": node.hostname, "server.port": node.port}
    if call.error is not None:
        attributes["error.type"] = type(call.error).__qualname__
        if code := getattr(call.error, "sqlite_errorname", None):
            attributes["db.response.status_code"] = code
    return attributes


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)
