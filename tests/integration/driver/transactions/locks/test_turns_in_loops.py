"""A wait for a turn never stops an event loop or a gevent hub."""

import asyncio
import subprocess
import sys
from importlib.util import find_spec

import pytest

from pyrqlite._database.state import row_turns
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import measure

io_mode = sync_only
pytestmark = nodes_only

BOOK = "UPDATE event SET seats = seats - 1 WHERE id = 1 RETURNING seats"

# Prints the seats that two greenlets have booked, and whether the second has waited.
GREENLETS = f"""
import sys, gevent, gevent.event, gevent.monkey, pyrqlite
from pyrqlite._database.state import row_turns

if sys.argv[2] == "patched":
    gevent.monkey.patch_all()
waiting = gevent.event.Event()

class Wakeup(row_turns.Wakeup):
    def wait(self, seconds):
        assert sys.argv[2] == "patched", "the hub is blocked"
        waiting.set()
        super().wait(seconds)

row_turns.Wakeup = Wakeup
row_turns.monotonic = lambda: 0.0
first, second = pyrqlite.connect(sys.argv[1]), pyrqlite.connect(sys.argv[1])
book = lambda connection: connection.execute({BOOK!r}).fetchone()[0]

seat = gevent.spawn(book, first).get()
waiter = gevent.spawn(book, second)
gevent.wait([waiter, waiting], count=1)
first.commit()
print(seat, waiter.get(), waiting.is_set())
second.rollback()
"""


@pytest.fixture
def schema_script():
    return "CREATE TABLE event (id INTEGER PRIMARY KEY, seats); INSERT INTO event VALUES (1, 30)"


def test_blocking_connection_in_a_task_waits_for_no_turn(connect, client, monkeypatch):
    monkeypatch.setattr(row_turns, "monotonic", lambda: 0.0)
    monkeypatch.setattr(row_turns, "Sleep", lambda *_: pytest.fail("the loop is blocked"))
    connect().execute(BOOK)

    async def book():
        return query(client, BOOK)

    assert asyncio.run(book()) == [(29,)]


def test_blocking_connection_in_a_task_takes_no_optional_lock(client):
    client.execute(BOOK)
    client.commit()
    client._session.database.row_queues.record_rival(BOOK)

    async def book():
        return measure(lambda: client.execute(BOOK))

    assert asyncio.run(book()).entries == 0


@pytest.mark.skipif(not find_spec("gevent"), reason="needs gevent")
@pytest.mark.every_case
@pytest.mark.parametrize(
    ("patching", "expected"), [("patched", "29 28 True"), ("unpatched", "29 29 False")]
)
@pytest.mark.usefixtures("connect")
def test_greenlet_waits_only_if_others_can_run(server, patching, expected):
    command = [sys.executable, "-c", GREENLETS, server.url, patching]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert result.stdout.strip() == expected, result.stderr
