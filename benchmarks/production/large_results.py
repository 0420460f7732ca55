"""A million rows by each way to stream them: memory and time. Each case has a new client and a restarted server."""

from __future__ import annotations

import asyncio
import multiprocessing
import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pyrqlite
from tests.rqlited import running_node

ROWS = 1_000_000
BY_KEY = "SELECT id, name, price, stock, note FROM big"
SORTED = f"{BY_KEY} ORDER BY stock"
TABLE = f"""
CREATE TABLE big (id INTEGER PRIMARY KEY, name TEXT, price FLOAT, stock INT, note TEXT);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
INSERT INTO big SELECT i, 'thing ' || i, i / 100.0, i / 7, '{"x" * 60}' FROM n;
"""
# Runs a query, and yields the numbers of rows as they come.
Reader = Callable[[str], Iterable[int]]


def _stream(url: str) -> Callable[[str], Any]:
    cursor = pyrqlite.connect(url, timeout=200).cursor()
    return getattr(cursor, "stream", cursor.execute)


def _cursor(url: str) -> Reader:
    stream = _stream(url)
    return lambda query: (1 for _ in stream(query))


def _arrow(url: str) -> Reader:
    import pyarrow as pa

    stream = _stream(url)
    return lambda query: map(len, pa.RecordBatchReader.from_stream(stream(query)))


def _sqlalchemy(url: str) -> Reader:
    import sqlalchemy as sa

    engine = sa.create_engine(url.replace("http", "rqlite"))
    connection = engine.connect().execution_options(yield_per=2000)
    return lambda query: (1 for _ in connection.execute(sa.text(query)))


def _sqlalchemy_asyncio(url: str) -> Reader:
    import sqlalchemy as sa
    from sqlalchemy.ext.asyncio import create_async_engine

    run = asyncio.new_event_loop().run_until_complete
    connection = run(create_async_engine(url.replace("http", "rqlite+aiopyrqlite")).connect())

    def read(query: str) -> Iterator[int]:
        result = run(connection.stream(sa.text(query)))
        while rows := run(result.fetchmany(2000)):
            yield len(rows)

    return read


def _django(url: str) -> Reader:
    import django
    from django.conf import settings
    from django.db import models

    settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": url}})
    django.setup()

    class Big(models.Model):
        name, note = models.TextField(), models.TextField()
        price, stock = models.FloatField(), models.IntegerField()

        class Meta:
            app_label, db_table = "benchmark", "big"

    return lambda query: (1 for _ in Big.objects.all()[: None if query == BY_KEY else 1].iterator())


CASES = {
    "stream(), by key": (_cursor, BY_KEY),
    "stream(), sorted": (_cursor, SORTED),
    "yield_per, by key": (_sqlalchemy, BY_KEY),
    "SQLAlchemy asyncio, sorted": (_sqlalchemy_asyncio, SORTED),
    "iterator(), by key": (_django, BY_KEY),
    "Arrow, by key": (_arrow, BY_KEY),
}


def _megabytes(pid: int | str, kind: str) -> float:
    [size] = re.findall(rf"{kind}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(size) / 1024


def _cpu_seconds(pid: int | str) -> float:
    return sum(map(int, Path(f"/proc/{pid}/stat").read_text().split()[13:15])) / 100


def _client(case: str, url: str, server: int) -> dict[str, float]:
    connect, query = CASES[case]
    read = connect(url)
    sum(read(f"{BY_KEY} LIMIT 1"))
    pids = ("self", server)
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # forgets the peak
    before = [_megabytes(pid, "VmRSS") for pid in pids]
    began, cpu = time.perf_counter(), sum(map(_cpu_seconds, pids))
    counts = iter(read(query))
    count, first = next(counts), time.perf_counter()
    assert count + sum(counts) == ROWS
    return {
        "client, MB": _megabytes("self", "VmHWM") - before[0],
        "server, MB": _megabytes(server, "VmHWM") - before[1],
        "first row, s": first - began,
        "all rows, s": time.perf_counter() - began,
        "CPU of both, s": sum(map(_cpu_seconds, pids)) - cpu,
    }


def measure(binary: Path, directory: Path) -> dict[str, float | str]:
    """Return for each case the growth of the peak memory, and the times."""
    figures: dict[str, float | str] = {}
    with running_node(binary, directory) as node:
        with closing(pyrqlite.connect(node.url, autocommit=True, timeout=200)) as connection:
            connection.executescript(TABLE)
        for case in CASES:
            node.terminate()
            node.restart()
            node.wait_ready()
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                found = pool.apply(_client, (case, node.url, node.pid))
            figures |= {f"{case}: {name}": value for name, value in found.items()}
    return figures
