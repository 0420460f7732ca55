"""How stale a read may be: the bound of a consistency scope, and the `freshness` option.

A read sees all writes from its machine and all changes delivered by its feed, and is at most one
second stale.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import pytest

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._replica import freshness, log_applier, poller
from pyrqlite._replica.lock_file import SUFFIX, mark_write
from tests.support.clients import query
from tests.support.replica_sites import ROWS, Site, from_replica, replica_of, without_polls
from tests.support.rqlited import wait_until

# A connection with these options is in the same process, but shares no caches with the others.
OTHER_OPTIONS: dict[str, Any] = {"connect_timeout": 7}

WORKER = """
import sys, pyrqlite
reads = pyrqlite.connect(sys.argv[1], replica=sys.argv[2])
pyrqlite.connect(sys.argv[1], autocommit=True).execute("UPDATE t SET n = 1")
"""


@pytest.fixture
def suspend(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Return a function that simulates system sleep: the wall clock advances, `monotonic()` does not."""
    slept: list[float] = []
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + sum(slept))
    monkeypatch.setattr(freshness, "wall_clock", time.time)
    return slept.append


def write_in_other_process(site: Site, n: int) -> None:
    site.without_driver(f"UPDATE t SET n = {n}")
    mark_write(str(site.path))


@pytest.mark.parametrize(
    "way", ["statement", "transaction", "script", "queue", "many", "returning"]
)
def test_write_by_connection_without_replica_is_visible(site: Site, way: str) -> None:
    connection, _ = site.warm()
    other = site.connect(replica=None, **OTHER_OPTIONS, autocommit=way != "transaction")
    for n in (1, 2):
        sql = f"UPDATE t SET n = {n}"
        if way == "script":
            other.executescript(f"{sql}; {sql}")
        elif way == "many":
            other.executemany(f"{sql} WHERE id = ?", [(1,), (2,)])
        elif way == "returning":
            other.execute(f"{sql} RETURNING n")
        else:
            other.execute(sql, queue=way == "queue", wait=way == "queue")
        other.commit()
        assert query(connection, ROWS) == [(1, n)]
        from_replica(connection)


def test_write_by_another_process_is_visible(site: Site) -> None:
    connection, _ = site.warm()
    subprocess.run([sys.executable, "-c", WORKER, site.url, site.path], check=True, timeout=60)
    assert query(connection, ROWS) == [(1, 1)]


def test_one_poll_shows_write_to_all_processes(any_site: Site) -> None:
    first, _ = any_site.warm()
    second, sent = any_site.warm(process=1)  # shares only the files
    write_in_other_process(any_site, 1)
    assert query(first, ROWS) == query(second, ROWS) == [(1, 1)]
    assert sent.paths == []


def test_a_poll_maps_a_new_lock_file(any_site: Site) -> None:
    connection, _ = any_site.warm()
    os.remove(f"{any_site.path}{SUFFIX}")
    replica_of(connection).ask(0).wait(60)
    write_in_other_process(any_site, 1)
    assert query(connection, ROWS) == [(1, 1)]


@pytest.mark.parametrize("autocommit", [True, False])
def test_replica_serves_reads_despite_writes_during_every_poll(
    any_site: Site, autocommit: bool
) -> None:
    _, sent = any_site.warm()
    connection = any_site.connect(autocommit=autocommit)
    query(connection, "SELECT 1")
    sent.before = lambda _: mark_write(str(any_site.path))
    write_in_other_process(any_site, 1)
    hits = replica_of(connection).reader.hits
    assert query(connection, ROWS) == [(1, 1)]
    assert replica_of(connection).reader.hits == hits + 1


@pytest.mark.parametrize("is_own_feed", [True, False])
def test_change_delivered_by_feed_is_visible(site: Site, is_own_feed: bool) -> None:
    connection, _ = site.warm()
    source = connection if is_own_feed else site.connect(replica=None, **OTHER_OPTIONS)
    feed = source.changes(tables=["t"])
    for n in (1, 2, 3):
        site.without_driver(f"UPDATE t SET n = {n}")
        next(change for change in feed if change.row and change.row["n"] == n)
        assert query(connection, ROWS) == [(1, n)]


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("has_slept", [True, False])
@pytest.mark.parametrize(("option", "seconds"), [(None, 1e6), ("1h", 3600), (1e8, 1e8)])
def test_stale_replica_serves_no_reads(
    any_site: Site,
    monkeypatch: pytest.MonkeyPatch,
    suspend: Callable[[float], None],
    autocommit: bool,
    has_slept: bool,
    option: str | float | None,
    seconds: float,
) -> None:
    passed: list[float] = []
    for module in (freshness, log_applier):
        monkeypatch.setattr(module, "monotonic", lambda: time.monotonic() + sum(passed))

    def let_pass(more: float) -> None:
        if has_slept:
            suspend(more)
        else:  # and the wall clock was set back by the same amount
            passed.append(more)

    any_site.warm()
    connection = any_site.connect(autocommit=autocommit, freshness=option)
    assert query(connection, ROWS) == [(1, 0)]
    any_site.without_driver("UPDATE t SET n = 1")
    let_pass(0.9 * seconds)
    assert query(connection, ROWS) == [(1, 0)]
    let_pass(0.1 * seconds)
    assert query(connection, "SELECT max(n) FROM t") == [(1,)]


def test_poll_interrupted_by_system_sleep_is_stale(
    any_site: Site, suspend: Callable[[float], None]
) -> None:
    connection, sent = any_site.warm()
    sent.before = lambda _: suspend(2e6) if len(sent.paths) == 1 else None
    mark_write(str(any_site.path))
    replica_of(connection).ask(0).wait(60)
    any_site.without_driver("UPDATE t SET n = 1")
    assert query(connection, ROWS) == [(1, 1)]


def test_freshness_shorter_than_a_poll(any_site: Site) -> None:
    connection, sent = any_site.warm()
    assert connection.execute(ROWS, freshness="1ns").fetchall() == [(1, 0)]
    assert (sent.paths, without_polls(sent)) == (["/db/query"], [])


def test_read_of_fresh_replica_restarts_poller(
    any_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_applier, "POLL_SECONDS", 0.01)
    connection, _ = any_site.warm(freshness="1h")
    with monkeypatch.context() as patch:
        patch.setattr(poller, "_IDLE_SECONDS", 0.0)
        wait_until(lambda: not replica_of(connection)._has_poller, what="the poller ends")
    any_site.without_driver("UPDATE t SET n = 1")
    wait_until(lambda: query(connection, ROWS) == [(1, 1)], what="the write arrives")


@pytest.mark.parametrize(
    ("given", "seconds"), [("1h2m3.5s", 3723.5), ("300ms", 0.3), ("5µs", 5e-6), (2, 2)]
)
def test_freshness_is_converted_to_seconds(given: str | float, seconds: float) -> None:
    assert CallOptions(freshness=given).max_age == pytest.approx(seconds)
