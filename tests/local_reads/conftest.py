"""A node whose file can be read, and connections that count what they send."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyrqlite import Connection
from pyrqlite._replica import file_reader, freshness
from pyrqlite._replica import replica_reads as local_read
from tests.support.fake_clock import FakeClock
from tests.support.rqlited import RqlitedNode
from tests.support.servers import fresh
from tests.support.worlds import World
from tests.transactions.clients import Connect, connecting

TABLES = """
CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, size REAL, data, day DATE, flag BOOLEAN);
CREATE TABLE line (id INTEGER PRIMARY KEY, t INTEGER NOT NULL, n INTEGER NOT NULL);
CREATE INDEX line_t ON line (t);
"""


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> None:
    """On a busy machine no time ends either, so that the file answers whatever it can."""
    monkeypatch.setattr(freshness, "CLOCK_SECONDS", 1e6)
    monkeypatch.setattr(file_reader, "_MOST_SECONDS", 1e6)
    monkeypatch.setattr(file_reader, "_MOST_SECONDS_IN_LOOP", 1e6)
    monkeypatch.setattr(file_reader, "_PAUSE_SECONDS", 0.0)  # tests share the file of a node
    monkeypatch.setattr(local_read, "_SECONDS", 60.0)
    fake_clock.be_fast()


@pytest.fixture
def path(rqlited_node: RqlitedNode) -> str:
    """The path of the node's file. The database has the tables, and nothing in them."""
    fresh(rqlited_node.url)
    return str(rqlited_node.status("store.sqlite3.path"))


@pytest.fixture
def connect(rqlited_node: RqlitedNode, path: str, world: World) -> Iterator[Connect]:
    """Opens connections that apply each statement at once, without `local` unless it is given."""
    opened: list[Connection] = []
    open_connection = connecting(rqlited_node.url, opened, world)
    open_connection(autocommit=True).executescript(TABLES)
    yield lambda **options: open_connection(**{"autocommit": True, **options})
    for connection in opened:
        connection.close()
