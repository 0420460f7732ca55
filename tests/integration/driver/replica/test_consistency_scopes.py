"""A consistency scope sees all earlier commits from any machine, at the cost of one poll."""

import asyncio
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite.sqlite3
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.replica_sites import ROWS, Site, replica_of, without_polls

N = text("SELECT n FROM t")
POOLS = [
    {},
    {"isolation_level": "AUTOCOMMIT"},
    {"isolation_level": "AUTOCOMMIT", "pool_reset_on_return": None},
]


@pytest.mark.parametrize("level", [None, "auto"])
@pytest.mark.parametrize("scope", ["connection", "implicit", "BEGIN", "rollback"])
def test_the_first_read_waits_for_one_poll(
    site: Site, io_mode: IOMode, scope: str, level: str | None
) -> None:
    warm, sent = site.warm()
    connection = site.connect(io_mode.connect, level=level, autocommit=scope != "implicit")
    for n in (1, 2, 3):  # a cached query takes a fast path
        if scope == "rollback":  # as a pool does when a connection is returned
            connection.rollback()
            query(site.connect(), ROWS)
        site.without_driver(f"UPDATE t SET n = {n}")
        sent.requests.clear()
        if scope == "connection":
            connection = site.connect(io_mode.connect, level=level)
        elif scope == "BEGIN":
            connection.execute("BEGIN")
        assert sent.paths == []
        assert query(connection, ROWS) == [(1, n)]
        # At level `weak`, a new leader may respond before it has applied the commit.
        assert any("level=linearizable" in request.target for request in sent.requests)
        sent.requests.clear()
        hits = replica_of(warm).reader.hits
        assert query(connection, "SELECT max(n) FROM t") == [(n,)]
        assert (sent.paths, replica_of(warm).reader.hits) == ([], hits + 1)
        connection.commit()


def test_scopes_share_a_poll(site: Site) -> None:
    _, sent = site.warm()
    for connection in [site.connect() for _ in range(8)]:
        assert query(connection, ROWS) == [(1, 0)]
    assert (sent.paths, without_polls(sent)) == (["/db/query"], [])


def test_a_poll_that_began_earlier_does_not_count(any_site: Site) -> None:
    _, sent = any_site.warm()
    begun = []
    sent.before = lambda _: begun.append(any_site.connect())
    query(any_site.connect(), ROWS)
    query(begun[0], ROWS)
    assert sent.paths == ["/db/query"] * 2


def test_new_scope_does_not_stall_existing_scope(any_site: Site) -> None:
    connection, sent = any_site.warm()
    any_site.connect()
    query(connection, ROWS)
    assert sent.paths == []


@pytest.mark.parametrize("level", [None, "auto"])
def test_first_read_from_server_is_linearizable(site: Site, level: str | None) -> None:
    _, sent = site.warm()
    query(site.connect(level=level), "SELECT n, random() FROM t")
    assert "level=linearizable" in sent.requests[-1].target


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    "options",
    [{"level": "none"}, *({"level": level, "freshness": "1h"} for level in (None, "none", "auto"))],
    ids=str,
)
def test_stale_reads_wait_only_for_own_writes(
    site: Site, options: dict[str, Any], autocommit: bool
) -> None:
    _, sent = site.warm()
    query(site.connect(autocommit=False), ROWS)  # loads the schema
    site.without_driver("UPDATE t SET n = 1")
    sent.requests.clear()
    connection = site.connect(autocommit=autocommit, **options)
    assert (query(connection, ROWS), sent.paths) == ([(1, 0)], [])
    connection.rollback()
    site.connect().execute("UPDATE t SET n = 2")
    assert query(connection, ROWS) == [(1, 2)]


def test_new_sqlite3_connection_starts_a_scope(any_site: Site) -> None:
    any_site.warm()
    any_site.without_driver("UPDATE t SET n = 1")
    assert query(any_site.connect(pyrqlite.sqlite3.connect), ROWS) == [(1, 1)]


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
@pytest.mark.parametrize("options", POOLS, ids=str)
def test_pool_checkout_starts_a_scope(site: Site, scheme: str, options: dict[str, Any]) -> None:
    site.warm()
    engine = create_engine(f"{site.url.replace('http', scheme)}/?replica={site.path}", **options)
    for _ in range(2):  # `dispose` creates a new pool
        for n in (1, 2, 3):
            site.without_driver(f"UPDATE t SET n = {n}")
            with engine.begin() as connection:
                assert connection.scalar(N) == n
        engine.dispose()


@pytest.mark.parametrize("options", POOLS, ids=str)
def test_async_pool_checkout_starts_a_scope(site: Site, options: dict[str, Any]) -> None:
    async def read() -> None:
        url = site.url.replace("http", "rqlite+aiopyrqlite")
        engine = create_async_engine(f"{url}/?replica={site.path}", **options)
        for n in (1, 2, 3):
            site.without_driver(f"UPDATE t SET n = {n}")
            async with engine.begin() as connection:
                assert await connection.scalar(N) == n
        await engine.dispose()

    site.warm()
    asyncio.run(read())
