"""`stream()`, SQLAlchemy's `yield_per` and Django's `iterator()` keep few rows in memory."""

import asyncio
import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
from pyrqlite._database.reads import paged_read, stored_rows
from pyrqlite._protocol import spool
from tests.support import catalog
from tests.support.django_project.databases import django_at
from tests.support.meter import measure

ROWS = 4000
QUERY = "SELECT name, id, data, created FROM article ORDER BY {}"
Reader = Callable[[str, str], Iterator[str]]


def by_cursor(url: str, order: str) -> Iterator[str]:
    with closing(pyrqlite.connect(url)) as connection:
        for row in connection.cursor().stream(QUERY.format(order)):
            yield row[0]


def by_arrow(url: str, order: str) -> Iterator[str]:
    reader = pytest.importorskip("pyarrow").RecordBatchReader
    with closing(pyrqlite.connect(url)) as connection:
        for batch in reader.from_stream(connection.cursor().stream(QUERY.format(order))):
            assert len(batch) < ROWS / 10
            yield from batch["name"].to_pylist()


def by_sqlalchemy(url: str, order: str, scheme: str = "rqlite") -> Iterator[str]:
    engine = sa.create_engine(url.replace("http", scheme), poolclass=sa.NullPool)
    with engine.begin() as connection:
        yield from connection.execution_options(yield_per=70).scalars(sa.text(QUERY.format(order)))


def by_sqlite_dialect(url: str, order: str) -> Iterator[str]:
    return by_sqlalchemy(url, order, "sqlite+rqlite")


def by_asyncio(url: str, order: str) -> Iterator[str]:
    engine = create_async_engine(url.replace("http", "rqlite+aiopyrqlite"), poolclass=sa.NullPool)
    with asyncio.Runner() as runner:
        connection = runner.run(engine.connect().start())
        result = runner.run(connection.stream_scalars(sa.text(QUERY.format(order))).start())
        while names := runner.run(result.fetchmany(70)):
            yield from names
        runner.run(connection.close())


def by_django(url: str, order: str) -> Iterator[str]:
    with django_at(url):
        articles = catalog.Article.objects.select_related("maker").only("name", "maker", "data")
        for article in articles.order_by(*order.split(",")).iterator(70):
            yield article.name


@pytest.mark.parametrize(
    "read", [by_cursor, by_arrow, by_sqlalchemy, by_sqlite_dialect, by_asyncio, by_django]
)
@pytest.mark.slow
@pytest.mark.own_process
def test_rows_in_memory_and_in_one_response(
    url: str, read: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stored_rows, "BATCH_BYTES", 8000)
    monkeypatch.setattr(stored_rows, "_KEPT_BYTES", 8000)
    monkeypatch.setattr(paged_read, "_SMALL_BYTES", 8000)
    monkeypatch.setattr(paged_read, "_FIRST_PAGE_ROWS", 100)
    monkeypatch.setattr(spool, "_LARGE_RESPONSE", 20_000)
    monkeypatch.setattr(spool, "_CHUNK_SIZE", 1000)
    catalog.create(url, "article", ROWS)
    expected = [f"old {n + 1}" for n in range(ROWS)]

    names: list[str] = []
    sizes = [
        request.received_bytes
        for request in measure(lambda: names.extend(read(url, "id"))).requests
    ]
    assert names == expected
    assert max(sizes) < sum(sizes) / 10

    # A plain read would keep at least four objects for each row.
    gc.collect()
    before, rows = sys.getallocatedblocks(), read(url, "stock,id")
    first = next(rows)
    kept = sys.getallocatedblocks() - before
    assert [first, *rows] == expected
    assert kept < 2 * ROWS


def test_an_aggregate_is_one_request(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        connection.execute("SELECT id FROM t")  # loads the schema
        cost = measure(lambda: list(connection.cursor().stream("SELECT max(id) FROM t")))
    assert len(cost.requests) == 1
