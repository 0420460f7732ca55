"""Draw trace.svg from a real request: `python docs/draw_trace.py`.

A FastAPI route updates a row in a transaction. Another client changes the row before the first
commit, which forces a retry.

Requires rqlited, matplotlib, fastapi, httpx, opentelemetry-sdk and
opentelemetry-instrumentation-fastapi.
"""

from contextlib import closing
from pathlib import Path
from threading import Thread
from typing import Any

from fastapi import FastAPI
from fastapi.testclient import TestClient
from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import pyrqlite
from pyrqlite.contrib.opentelemetry import PyrqliteInstrumentor
from pyrqlite.local_cluster import LocalCluster

PICTURE = Path(__file__).with_name("trace.svg")


def measure() -> list[Any]:
    """Return the request's spans, sorted by start time."""
    app = FastAPI()
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with (
        LocalCluster() as cluster,
        closing(pyrqlite.connect(cluster.url)) as connection,
        closing(pyrqlite.connect(cluster.url, autocommit=True)) as other,
    ):
        other.execute("CREATE TABLE star (name TEXT PRIMARY KEY, magnitude REAL)")
        other.execute("INSERT INTO star VALUES ('Vega', 0.03)")
        # Use a thread to keep the competing update out of the trace.
        update = "UPDATE star SET magnitude = 0.5"
        others = [Thread(target=other.execute, args=(update,))]

        @app.post("/brighten")
        def brighten() -> None:
            pyrqlite.run_transaction(connection, change)

        def change(connection: pyrqlite.Connection) -> None:
            [(magnitude,)] = connection.execute("SELECT magnitude FROM star")
            if others:
                thread = others.pop()
                thread.start()
                thread.join()
            connection.execute("UPDATE star SET magnitude = ?", (magnitude - 0.1,))

        FastAPIInstrumentor.instrument_app(
            app, tracer_provider=provider, exclude_spans=["receive", "send"]
        )
        PyrqliteInstrumentor().instrument(tracer_provider=provider)
        TestClient(app).post("/brighten").raise_for_status()
        PyrqliteInstrumentor().uninstrument()
    spans = exporter.get_finished_spans()
    [request] = (span for span in spans if span.name == "POST /brighten")
    trace = request.context.trace_id
    return sorted(
        (span for span in spans if span.context.trace_id == trace),
        key=lambda span: span.start_time,
    )


def draw(spans: list[Any]) -> None:
    """Draw a bar for each span."""
    import matplotlib as mpl

    mpl.use("svg")
    mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "pyrqlite"})
    from matplotlib import pyplot

    gray, blue, red = "#808080", "#2f81f7", "#d1242f"
    figure, axes = pyplot.subplots(figsize=(8, 0.35 * len(spans) + 0.5))
    for row, span in enumerate(spans):
        began = (span.start_time - spans[0].start_time) / 1e6
        took = (span.end_time - span.start_time) / 1e6
        error = span.attributes.get("error.type")
        color = red if error else blue if span.parent else gray
        axes.barh(row, took, left=began, color=color, height=0.6)
        text = f"{span.name}: {error}" if error else span.name
        axes.annotate(
            text,
            (began, row),
            xytext=(-4, 0),
            textcoords="offset points",
            ha="right",
            va="center",
            color=color,
        )
    axes.invert_yaxis()
    axes.set_xlabel("milliseconds", color=gray)
    axes.tick_params(colors=gray)
    axes.set_yticks([])
    for name, spine in axes.spines.items():
        spine.set_visible(name == "bottom")
        spine.set_color(gray)
    figure.savefig(
        PICTURE, transparent=True, bbox_inches="tight", metadata={"Date": None}
    )


if __name__ == "__main__":
    draw(measure())
