"""A write keeps the statistics that all nodes share, and undoes any others."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import (
    Connect,
    as_process,
    connect,  # noqa: F401
    other,  # noqa: F401
    query,
    write_by_queue,
)
from tests.support.io_modes import sync_only
from tests.support.plain_http import post
from tests.support.servers import RunningServer

io_mode = sync_only
WRITE = "UPDATE event SET kind = 1 WHERE kind = 1 AND day > 2"
STATISTICS = "SELECT idx, stat FROM sqlite_stat1 WHERE tbl = 'event' ORDER BY idx"
GATHERED = [("by_day", "3 1"), ("by_kind", "3 3")]


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE event (id INTEGER PRIMARY KEY, kind INT, day INT);
        CREATE INDEX by_day ON event (day);
        CREATE INDEX by_kind ON event (kind);
        INSERT INTO event VALUES (1, 1, 1), (2, 1, 2), (3, 1, 3);
    """


def test_queued_write_restores_them(server: RunningServer, other: Connection) -> None:  # noqa: F811
    other.execute("ANALYZE")
    other.execute(WRITE)
    post(server.url, "/db/execute", ["UPDATE sqlite_stat1 SET stat = '900 9'"])

    write_by_queue(other, WRITE)

    assert query(other, STATISTICS) == GATHERED


@pytest.mark.parametrize("renews_keys", [False, True])
def test_write_keeps_the_statistics_of_another_client(
    other: Connection,  # noqa: F811
    connect: Connect,  # noqa: F811
    renews_keys: bool,
) -> None:
    other.execute(WRITE)
    connect(process=1, autocommit=True).execute("ANALYZE")
    if renews_keys:
        other._session.database.idempotency_keys.expire()

    assert other.execute(WRITE).rowcount == 1
    assert query(other, STATISTICS) == GATHERED


def test_statistics_that_another_program_has_dropped_stay_away(
    server: RunningServer,
    other: Connection,  # noqa: F811
) -> None:
    other.execute("ANALYZE")
    post(server.url, "/db/execute", ["DROP TABLE sqlite_stat1"])

    with closing(pyrqlite.connect(server.url, autocommit=True, **as_process(1))) as connection:
        assert connection.execute(WRITE).rowcount == 1
        assert query(connection, "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'") == []
