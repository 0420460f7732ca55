"""Load rows in chunks in one transaction, on three nodes and on PostgreSQL, beside another writer."""

import argparse
import multiprocessing
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import psutil
import psycopg

import pyrqlite
from benchmarks.postgres.server import postgres
from benchmarks.servers import require_both_servers, rqlited

TABLES = (
    "CREATE TABLE reading (id INTEGER PRIMARY KEY, sensor TEXT NOT NULL, value DOUBLE PRECISION)",
    "CREATE TABLE visit (page TEXT)",
)
LINE = "{:13}{:12}{:>9}{:>7}{:>11}{:>15}{:>15}"
Load = Callable[[], None]


class Job(NamedTuple):
    """The database and the size of one import."""

    url: str
    rows: int
    chunk: int

    @property
    def is_postgres(self) -> bool:
        """Whether the import goes to PostgreSQL."""
        return self.url.startswith("postgresql:")

    def connect(self, *, autocommit: bool) -> Any:
        """Open a DB-API connection."""
        driver = psycopg if self.is_postgres else pyrqlite
        return driver.connect(self.url, autocommit=autocommit)

    def chunks(self) -> Iterator[list[tuple[int, str, float]]]:
        """Yield the rows of each chunk."""
        for start in range(0, self.rows, self.chunk):
            stop = min(start + self.chunk, self.rows)
            yield [(n, f"sensor {n % 1000}", n / 8) for n in range(start + 1, stop + 1)]


def with_executemany(job: Job) -> Load:
    """Prepare an import with one `executemany` per chunk."""
    connection = job.connect(autocommit=False)
    marks = "%s, %s, %s" if job.is_postgres else "?, ?, ?"

    def load() -> None:
        for rows in job.chunks():
            connection.cursor().executemany(f"INSERT INTO reading VALUES ({marks})", rows)
        connection.commit()

    return load


def with_pandas(job: Job) -> Load:
    """Prepare an import with `DataFrame.to_sql`."""
    import pandas as pd
    from sqlalchemy import create_engine

    scheme = "postgresql+psycopg" if job.is_postgres else "rqlite"
    engine = create_engine(urlsplit(job.url)._replace(scheme=scheme).geturl())
    frame = pd.concat(
        pd.DataFrame(rows, columns=["id", "sensor", "value"]) for rows in job.chunks()
    )

    def load() -> None:
        frame.to_sql("reading", engine, if_exists="append", index=False, chunksize=job.chunk)

    return load


def with_django(job: Job) -> Load:
    """Prepare an import with one `bulk_create` per chunk."""
    import django
    from django.conf import settings
    from django.db import models, transaction

    address = urlsplit(job.url)
    database = {"ENGINE": "django_rqlite", "HOST": address.hostname, "PORT": address.port}
    if job.is_postgres:
        database.update(ENGINE="django.db.backends.postgresql", NAME="postgres", USER="postgres")
    settings.configure(DATABASES={"default": database})
    django.setup()

    class Reading(models.Model):
        id = models.IntegerField(primary_key=True)
        sensor = models.TextField()
        value = models.FloatField()

        class Meta:
            app_label = "imports"
            db_table = "reading"

    @transaction.atomic
    def load() -> None:
        for rows in job.chunks():
            Reading.objects.bulk_create([Reading(*row) for row in rows])

    return load


METHODS = {"executemany": with_executemany, "pandas": with_pandas, "Django": with_django}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--chunk", type=int, default=10_000, help="rows per chunk")


def run(options: argparse.Namespace) -> None:
    """Run the benchmark. Fail if rows are missing."""
    binary, programs = require_both_servers()

    print(
        LINE.format(
            "method", "database", "seconds", "ratio", "client MB", "slowest write", "failed writes"
        )
    )
    for method in METHODS:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            urls = {
                "PostgreSQL": stack.enter_context(postgres(programs)),
                "rqlite": stack.enter_context(rqlited(binary, folder, 3, foreign_keys=True)).url,
            }

            times = []
            for name, url in urls.items():
                seconds, megabytes, slowest, failures = measure(
                    method, Job(url, options.rows, options.chunk)
                )
                times.append(seconds)
                cells = (
                    f"{seconds:.1f}",
                    f"{seconds / times[0]:.2f}",
                    f"{megabytes:.0f}",
                    f"{slowest:.1f}",
                )
                print(LINE.format(method, name, *cells, failures), flush=True)


def measure(method: str, job: Job) -> tuple[float, float, float, int]:
    """Return the import's seconds and megabytes, and another client's slowest and failed writes."""
    pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    with closing(job.connect(autocommit=True)) as visitor, pool:
        for table in TABLES:
            visitor.execute(table)

        importing = pool.submit(run_import, method, job)
        slowest = 0.0
        failures = 0
        while not importing.done():
            began = time.perf_counter()
            try:
                visitor.execute("INSERT INTO visit VALUES ('/')")
            except visitor.OperationalError:
                failures += 1
            slowest = max(slowest, time.perf_counter() - began)
            time.sleep(0.1)

        seconds, megabytes = importing.result()
        [(stored,)] = visitor.execute("SELECT count(*) FROM reading").fetchall()
        if stored != job.rows:
            sys.exit(f"{method} stored {stored} of {job.rows} rows")
    return seconds, megabytes, slowest, failures


def run_import(method: str, job: Job) -> tuple[float, float]:
    """Return the seconds that an import takes, and the megabytes by which the process grows."""
    load = METHODS[method](job)
    before = psutil.Process().memory_info().rss

    began = time.perf_counter()
    load()
    seconds = time.perf_counter() - began

    unit = 1 if sys.platform == "darwin" else 1024
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
    return seconds, max(0, peak - before) / 1e6
