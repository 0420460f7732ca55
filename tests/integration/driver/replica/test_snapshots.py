"""An explicit transaction reads from one replica snapshot until it needs the cluster."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from pyrqlite import Connection, SerializationError
from pyrqlite._replica import replica_snapshot
from tests import ROOT
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests
from tests.support.replica_sites import Site, from_replica, replica_of, without_polls

N = "SELECT n FROM t WHERE id = 1"
Change = Callable[[], None]


@pytest.fixture
def change(site: Site) -> Change:
    """Return a function that increments the row and waits for the replica to catch up."""
    other, _ = site.warm()

    def add_one() -> None:
        other.execute("UPDATE t SET n = n + 1 WHERE id = 1")
        from_replica(other)

    return add_one


@pytest.fixture
def report(site: Site, io_mode: IOMode, change: Change) -> Connection:
    """A connection with an open transaction that has read the row."""
    connection = site.connect(io_mode.connect)
    connection.execute("BEGIN")
    assert query(connection, N) == [(0,)]
    return connection


def test_snapshot_is_stable_and_commits_without_a_request(
    report: Connection, change: Change
) -> None:
    change()
    sent = count_requests(report)
    with report.transaction():
        assert all(query(report, N) == [(0,)] for _ in range(250))
    assert query(report, "SELECT sum(n) FROM t") == [(0,)]
    report.commit()
    assert sent.paths == []
    assert not replica_of(report).reader.has_snapshots()
    with report.transaction():
        assert query(report, N) == [(1,)]


def test_each_transaction_has_its_own_snapshot(
    site: Site, report: Connection, change: Change
) -> None:
    change()
    second = site.connect(discovery=True)  # different options give it its own poller
    with second.transaction():
        assert query(second, N) == [(1,)]
        change()
        assert (query(report, N), query(second, N)) == ([(0,)], [(1,)])


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize(
    "sql", ["INSERT INTO t VALUES (2, 0)", f"{N} FOR UPDATE", "SELECT sqlite_version() FROM t"]
)
def test_transaction_is_validated_after_leaving_snapshot(
    report: Connection, change: Change, sql: str, is_changed: bool
) -> None:
    def go_on() -> None:
        report.execute(sql)
        assert not replica_of(report).reader.has_snapshots()
        report.commit()

    assert replica_of(report).reader.has_snapshots()
    if is_changed:
        change()
        with pytest.raises(SerializationError):
            go_on()
    else:
        go_on()


@pytest.mark.parametrize(
    "end", [lambda it: it.rollback(), lambda it: it.close(), lambda it: it.lock("name")]
)
def test_calls_that_end_snapshot(report: Connection, end: Callable[[Connection], None]) -> None:
    reader = replica_of(report).reader
    assert reader.has_snapshots()
    end(report)
    assert not reader.has_snapshots()


def test_download_ends_snapshot(site: Site, report: Connection, change: Change) -> None:
    site.writer.execute("CREATE TABLE other (id INTEGER PRIMARY KEY)")
    from_replica(site.connect(), "SELECT * FROM other")
    assert not replica_of(report).reader.has_snapshots()
    assert query(report, N) == [(0,)]
    change()
    with pytest.raises(SerializationError):
        query(report, N)


def test_large_wal_ends_snapshot(
    site: Site, report: Connection, change: Change, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_snapshot, "MAX_WAL_BYTES", 100_000)
    change()
    assert query(report, N) == [(0,)]
    site.writer.execute("INSERT INTO t VALUES (2, zeroblob(200000))")
    change()
    change()
    assert os.path.getsize(f"{site.path}-wal") < 100_000
    with pytest.raises(SerializationError):
        query(report, N)


def test_fork_ends_snapshot(report: Connection, change: Change) -> None:
    reader = replica_of(report).reader
    if not (child := os.fork()):
        os._exit(reader.has_snapshots())
    assert os.waitpid(child, 0)[1] == 0
    change()
    with pytest.raises(SerializationError):
        query(report, N)


def test_implicit_transaction_has_snapshot_only_in_a_block(site: Site, change: Change) -> None:
    connection = site.connect(autocommit=False)
    query(connection, "SELECT id FROM t")
    change()
    with connection.transaction():
        assert query(connection, N) == [(1,)]
        change()
        assert query(connection, N) == [(1,)]
    assert not connection.in_transaction
    assert query(connection, N) == [(2,)]


def test_a_block_validates_the_reads_that_it_adopts(site: Site, change: Change) -> None:
    connection = site.connect(autocommit=False)
    query(connection, N)
    change()
    with pytest.raises(SerializationError), connection.transaction():
        connection.execute("INSERT INTO t VALUES (2, 7)")


def test_snapshot_respects_at_least(site: Site, report: Connection) -> None:
    site.writer.execute("INSERT INTO t VALUES (2, 7)")
    at_least, sent = site.writer.last_write(), count_requests(report)
    assert report.execute("SELECT n FROM t WHERE id = 2", at_least=at_least).fetchall() == [(7,)]
    report.commit()
    assert without_polls(sent) == []


def test_sqlalchemy(site: Site, change: Change) -> None:
    def growth(block: Any) -> int:
        before: int = block.scalar(text(N))
        change()
        return int(block.scalar(text(N))) - before

    address = f"{site.url.removeprefix('http')}/?replica={site.path}"
    engine = create_engine(f"rqlite{address}")
    sessions, seen = sessionmaker(engine), []
    for begin in (sessions.begin, engine.begin, sessions, engine.connect):
        with begin() as block:
            seen.append(growth(block))
    engine.dispose()

    async def main() -> None:
        engine = create_async_engine(f"rqlite+aiopyrqlite{address}")
        sessions = async_sessionmaker(engine)
        for begin in list[Any]([sessions.begin, engine.begin, sessions, engine.connect]):
            async with begin() as block:
                seen.append(await block.run_sync(growth))
        await engine.dispose()

    asyncio.run(main())
    assert seen == [0, 0, 1, 1] * 2


DJANGO = """
import sys, django, pyrqlite
from django.conf import settings
from django.db import models
from django_rqlite import retry_on_conflict
from pyrqlite._replica import replica_reads
from tests.support.replica_sites import from_replica

_, url, path = sys.argv
replica_reads.WAIT_SECONDS = 60
settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": {"replica": path}}})
django.setup()

class T(models.Model):
    n = models.IntegerField()
    class Meta:
        app_label, db_table = "app", "t"

other = pyrqlite.connect(url, replica=path, autocommit=True)
from_replica(other)
@retry_on_conflict
def report():
    print(T.objects.get(pk=1).n)
    other.execute("UPDATE t SET n = 5")
    from_replica(other)
    print(T.objects.aggregate(n=models.Sum("n"))["n"], T.objects.filter(n=5).count())
report()
print(T.objects.get(pk=1).n)
"""


@pytest.mark.slow
def test_django(site: Site) -> None:
    command = [sys.executable, "-c", DJANGO, site.url, str(site.path)]
    output = subprocess.check_output(command, cwd=ROOT, timeout=120)
    assert output.split() == [b"0", b"0", b"0", b"5"]
