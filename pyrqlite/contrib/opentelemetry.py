"""OpenTelemetry traces and metrics.

Enable them with `PyrqliteInstrumentor().instrument()` or the `opentelemetry-instrument` command.
Each connection call becomes a span, with an event for each HTTP request. Spans and the duration
metric follow OpenTelemetry's database conventions. Other metrics use the `rqlite.client` prefix.
"""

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
    """Records an OpenTelemetry span and metrics for each call. See :doc:`errors`.

    Call `instrument()` to enable it. The optional `tracer_provider` and `meter_provider` arguments
    default to the global providers. Pass `sql=True` to include SQL text in spans, but note that SQL
    literals may contain sensitive data.

    Besides the standard attributes, a span has `rqlite.conflicts`, `rqlite.lock.wait_time` and
    `rqlite.dry_runs`, which lists their reasons. The metrics never contain SQL:

    - `db.client.operation.duration`: each call, including retries and waiting.
    - `rqlite.client.lock.wait_time`: a call's wait for locks, even if it fails.
    - `rqlite.client.conflicts`: conflicts, even if the transaction then commits.
    - `rqlite.client.retries`: resent requests, and pauses while waiting for a leader or a restart.
    - `rqlite.client.leader_changes`: changes of the leader's address, which a balancer can hide.
    - `rqlite.client.replica.age`: each replica's age, by `file.path`. It also grows in an idle
      process, which stops polling after a minute.

    The first two are histograms by `db.operation.name`, `server.address`, `server.port` and
    `error.type`. Prometheus replaces dots with underscores, and appends `_seconds` or `_total`.
    """

    def instrumentation_dependencies(self) -> Collection[str]:
        """Return no dependencies, because the instrumentor ships with the driver."""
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
        """Create a span for a finished call, in the caller's trace context."""
        attributes: dict[str, str | float | list[str]] = {
            **_attributes(call),
            "rqlite.requests": len(call.requests),
            "rqlite.conflicts": call.conflicts,
        }
        if call.lock_seconds is not None:
            attributes["rqlite.lock.wait_time"] = call.lock_seconds
        if call.dry_runs:
            attributes["rqlite.dry_runs"] = call.dry_runs
        if self._sql and call.statement is not None:
            attributes["db.query.text"] = call.statement

        span = self._tracer.start_span(
            call.operation or "rqlite",
            kind=SpanKind.CLIENT,
            attributes=attributes,
            start_time=_nanoseconds(call.began),
        )

        for request in call.requests:
            event_attributes: dict[str, str | int] = {
                "url.full": request.node + request.target,
                "http.request.body.size": request.sent_bytes,
                "http.response.body.size": request.received_bytes,
                "rqlite.outcome": request.error or str(request.status),
            }
            span.add_event("request", event_attributes, _nanoseconds(request.began))

        if call.error is not None:
            # A message may quote the statement.
            description = str(call.error) if self._sql else None
            span.set_status(Status(StatusCode.ERROR, description))
        span.end(_nanoseconds(call.began + call.seconds))


class _Metrics:
    """The histograms and counters in which the driver's metrics are recorded."""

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
            "Time that a call spent waiting for locks.",
            explicit_bucket_boundaries_advisory=_BUCKETS,
        )

        self._conflicts = meter.create_counter(
            "rqlite.client.conflicts",
            "{conflict}",
            "Transaction conflicts with other clients.",
        )
        self._retries = meter.create_counter(
            "rqlite.client.retries", "{retry}", "Retries after a failure, an election or a restart."
        )
        self._leader_changes = meter.create_counter(
            "rqlite.client.leader_changes",
            "{change}",
            "Leader changes observed by the driver.",
        )

        meter.create_observable_gauge(
            "rqlite.client.replica.age",
            [_observe_ages],
            "s",
            "Time since the local replica was last known to be up to date.",
        )

    def record(self, call: Call) -> None:
        """Record the metrics for a finished call."""
        attributes = _attributes(call)
        self._duration.record(call.seconds, attributes)
        if call.lock_seconds is not None:
            self._lock_wait.record(call.lock_seconds, attributes)

        # Add zeros too, because Prometheus misses the first increase of a series that starts at 1.
        self._conflicts.add(call.conflicts, _SYSTEM)
        self._retries.add(call.retries, _SYSTEM)
        self._leader_changes.add(call.leader_changes, _SYSTEM)


def _observe_ages(_: CallbackOptions) -> list[Observation]:
    # A meter keeps its gauges after `uninstrument`.
    if not PyrqliteInstrumentor().is_instrumented_by_opentelemetry:
        return []

    ages = replica_ages()
    return [Observation(age, {**_SYSTEM, "file.path": path}) for path, age in ages.items()]


def _attributes(call: Call) -> dict[str, str | int]:
    """Return the low-cardinality, non-sensitive attributes shared by spans and metrics."""
    attributes: dict[str, str | int] = dict(_SYSTEM)
    if call.operation:
        attributes["db.operation.name"] = call.operation

    node = urlsplit(call.node or "")
    if node.hostname and node.port:
        attributes["server.address"] = node.hostname
        attributes["server.port"] = node.port

    if call.error is not None:
        attributes["error.type"] = type(call.error).__qualname__
        if code := getattr(call.error, "sqlite_errorname", None):
            attributes["db.response.status_code"] = code
    return attributes


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)
