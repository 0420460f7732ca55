"""Spans created by the OpenTelemetry instrumentor."""

from typing import Any

import pytest

import pyrqlite
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer


def test_opentelemetry(server: RunningServer, io_mode: IOMode) -> None:
    pytest.importorskip("opentelemetry.sdk", reason="opentelemetry-sdk is not installed")
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from pyrqlite.contrib.opentelemetry import PyrqliteInstrumentor

    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    make: Any = PyrqliteInstrumentor  # its base has no annotations
    instrumentor = make()
    instrumentor.instrument(tracer_provider=provider, sql=True)
    connection = io_mode.connect(server.url, autocommit=True)
    try:
        connection.execute("CREATE TABLE t (a UNIQUE)")
        connection.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO t VALUES (1)")
    finally:
        instrumentor.uninstrument()
    connection.execute("SELECT 1")
    connection.close()
    assert [span.name for span in exporter.get_finished_spans()] == ["CREATE", "INSERT", "INSERT"]
    span = exporter.get_finished_spans()[-1]
    assert span.attributes is not None
    address, _, port = server.url.removeprefix("http://").rpartition(":")
    assert span.attributes["server.address"] == address
    assert span.attributes["server.port"] == int(port)
    assert span.attributes["db.query.text"] == "INSERT INTO t VALUES (1)"
    assert span.attributes["error.type"] == "IntegrityError"
    assert span.attributes["db.response.status_code"] == "SQLITE_CONSTRAINT_UNIQUE"
    assert [event.name for event in span.events] == ["request"] * len(span.events) != []


def test_spans_show_lock_waits_and_dry_runs() -> None:
    pytest.importorskip("opentelemetry.sdk", reason="opentelemetry-sdk is not installed")
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from pyrqlite.contrib.opentelemetry import PyrqliteInstrumentor

    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    make: Any = PyrqliteInstrumentor
    with pyrqlite.connect(":memory:", autocommit=True) as connection:
        connection.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
        make().instrument(tracer_provider=provider)
        try:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("INSERT INTO note VALUES ('a')")
        finally:
            make().uninstrument()
    attributes: Any = {span.name: span.attributes for span in exporter.get_finished_spans()}
    assert attributes["BEGIN"]["rqlite.lock.wait_time"] > 0
    assert "rqlite.dry_runs" not in attributes["BEGIN"]
    assert attributes["INSERT"]["rqlite.dry_runs"] == ("note is a virtual or internal table",)


@pytest.mark.parametrize("sql", [False, True])
def test_error_span_includes_sql_only_if_enabled(sql: bool) -> None:
    pytest.importorskip("opentelemetry.sdk", reason="opentelemetry-sdk is not installed")
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from pyrqlite.contrib.opentelemetry import PyrqliteInstrumentor

    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    make: Any = PyrqliteInstrumentor
    make().instrument(tracer_provider=provider, sql=sql)
    try:
        with pyrqlite.connect(":memory:") as connection, pytest.raises(pyrqlite.Error):
            connection.execute("SELECT 1 AS a 'secret'")
    finally:
        make().uninstrument()
    assert any("secret" in span.to_json() for span in exporter.get_finished_spans()) == sql
