"""The cost of a page view, a checkout, an order and a point read with a replica."""

import asyncio
import subprocess
import sys
from functools import partial
from random import Random

import pytest

from benchmarks.clients import Cursors
from benchmarks.postgres import workloads
from pyrqlite import Connection, SerializationError, aio
from tests import ROOT
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.meter import calls_of, count_requests
from tests.support.replica_sites import ROWS, Site, from_replica

# Runs in a subprocess, because Django's settings are process-wide.
SHOP = """
import sys
import django
from django.conf import settings
from pyrqlite._replica import freshness, replica_reader
from pyrqlite._replica import log_applier, replica_reads
from tests.support.rqlited import wait_until
from tests.support.clients import Counting, count_requests

_, url, path = sys.argv
replica_reads.WAIT_SECONDS = replica_reader._MAX_SECONDS = 60
freshness.CLOCK_SECONDS = log_applier.POLL_SECONDS = 1e6
entry = {"ENGINE": "django_rqlite", "NAME": url}
settings.configure(DATABASES={"default": {**entry, "OPTIONS": {"replica": path}}, "setup": entry})
django.setup()
from benchmarks.replica import shop

def requests(work):
    before = len(sent.paths)
    work("default")
    return len(sent.paths) - before

# Only a periodic poll notices new tables, and those polls are off. So the tables must exist before
# the first download.
shop.create("setup")
django.db.connection.ensure_connection()
assert django.db.connection.connection.replica.wait(timeout=60)
shop.checkout("default")

Counting.records_polls = True
sent = count_requests(django.db.connection.connection)
wait_until(lambda: not requests(shop.page), what="the replica answers the page")
print(*map(requests, [shop.page, shop.checkout, shop.page, shop.page, shop.checkout, shop.checkout]))
"""


@pytest.mark.slow
def test_a_django_shop(site: Site) -> None:
    command = [sys.executable, "-c", SHOP, site.url, str(site.path)]
    output = subprocess.check_output(command, cwd=ROOT, timeout=300)
    page, checkout, after_write, next_page, _, after_checkout = map(int, output.split())
    assert (page, after_write, next_page) == (0, 1, 0)
    assert max(checkout, after_checkout) <= 5


def test_order_entry(site: Site, monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> None:
    def order(connection: Connection) -> None:
        workloads.order_entry(Cursors(connection), dice, int(connection is ours))
        connection.commit()

    fake_clock.be_fast()  # the commit without a replica then skips rechecking its reads
    monkeypatch.setattr(workloads, "ACCOUNTS", 1)
    workloads.load(Cursors(site.writer), "INTEGER")
    site.warm()
    ours, dice = site.connect(autocommit=False), Random(1)
    theirs = site.connect(autocommit=False, replica=None)
    for client in (theirs, ours, ours):
        order(client)
    sent = count_requests(ours)
    order(ours)
    assert sent.paths == ["/db/query", "/db/execute"]  # the first is a poll
    sent = count_requests(theirs)
    order(theirs)
    assert len(sent.paths) > 3
    assert workloads.is_consistent(Cursors(site.writer), 0)


@pytest.mark.parametrize(("autocommit", "maximum"), [(True, 35), (False, 45)])
def test_a_point_read(any_site: Site, autocommit: bool, maximum: int) -> None:
    """The limits leave room for plain code, but not for a read that misses the fast path."""
    _, sent = any_site.warm()
    read = partial(
        query, any_site.connect(autocommit=autocommit), "SELECT n FROM t WHERE id = ?", 1
    )
    assert read() == read() == [(0,)]
    sent.requests.clear()
    assert calls_of(read) <= maximum
    assert sent.paths == []


def test_a_point_read_in_an_event_loop(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read() -> None:
        async with aio.connect(any_site.url, replica=any_site.path) as connection:
            for _ in range(2):
                await connection.execute(ROWS)
            with monkeypatch.context() as patch:
                patch.setattr(aio.AsyncConnection, "_run", None)  # the fast path runs no flow
                assert await (await connection.execute(ROWS)).fetchall() == [(1, 0)]
            any_site.writer.execute("UPDATE t SET n = 1")
            await connection.execute("INSERT INTO t VALUES (2, 0)")

    any_site.warm()
    with pytest.raises(SerializationError):
        asyncio.run(read())


def test_a_function_affects_only_the_reads_that_call_it(any_site: Site) -> None:
    any_site.writer.executescript(
        "CREATE VIEW v AS SELECT abs(n) AS a FROM t;"
        "CREATE TABLE g (n, a AS (abs(n))); INSERT INTO g VALUES (0)"
    )
    plain, _ = any_site.warm()
    connection = any_site.connect()
    connection.create_function("abs", 1, lambda _: 7, deterministic=True)

    for sql in ("SELECT abs(n) FROM t", "SELECT a FROM v", "SELECT a FROM g"):
        assert from_replica(plain, sql) == [(0,)]  # the connections share this plan
        assert query(connection, sql) == [(7,)]

    read = partial(query, connection, "SELECT n FROM t WHERE id = ?", 1)
    assert read() == read() == [(0,)]
    assert calls_of(read) <= 40

    connection.execute("CREATE TEMP TABLE t (id, n)")
    assert read() == []
