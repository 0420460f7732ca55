"""The tickets of a process that has ended do not use up the next run's timeout."""

import subprocess
import sys

import pytest

from pyrqlite import OperationalError
from pyrqlite._database.lock_waits import Wait, WaitAbandonedError
from pyrqlite._database.system_tables.lock_tickets import named_lock
from pyrqlite._plan.binding.system_table_names import QUEUE
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.waiting import keep

io_mode = sync_only


class Thread:
    """Another waiter of the process, with a timeout of one second. It wakes in each round."""

    def __init__(self, connection, clock):
        self._session = connection._session
        self._clock = clock
        self._flow = None
        self.gave_up_at = None

    def wake(self):
        if self._flow is None:
            ticket = self._session.database.locks.join(named_lock("job"))
            self._flow = Wait(self._session, ticket, []).run()

        clock = self._clock
        saved = clock.now, clock.each_round
        clock.each_round = lambda: None
        try:
            next(self._flow, None)
        except WaitAbandonedError:
            self.gave_up_at = clock.now
        clock.now, clock.each_round = saved


def test_eviction_counts_against_no_waiter_of_the_process(connect, clock):
    connect(process=1).lock("job")
    thread = Thread(connect(lock_timeout=1), clock)
    clock.each_round = thread.wake

    first = connect(lock_timeout=1)
    first.lock("job")
    thread.wake()
    assert clock.now >= 3
    assert thread.gave_up_at is None

    for _ in range(4):
        clock.now += 0.5
        keep(first)
        thread.wake()
    assert thread.gave_up_at == 4.5


def test_living_holder_extends_no_timeout(connect, clock):
    holder = connect(process=1)
    holder.lock("job")
    thread = Thread(connect(lock_timeout=1), clock)
    clock.each_round = lambda: (keep(holder), thread.wake())

    with pytest.raises(OperationalError, match="database is locked"):
        connect(lock_timeout=4).lock("job")
    assert (thread.gave_up_at, clock.now) == (1.5, 4)


def test_holder_that_dies_during_the_wait_is_evicted(connect, clock):
    holder = connect(process=1)
    holder.lock("job")
    clock.each_round = lambda: clock.now < 1 and keep(holder)

    connect(lock_timeout=2.5).lock("job")
    assert clock.now > 3


EXITS = """
import atexit, multiprocessing, sys, threading, time

def hold(name):
    global holder
    holder = pyrqlite.connect(sys.argv[1])
    holder.lock(name)

@atexit.register
def commit():
    late.execute("INSERT INTO u(name) VALUES ('late')")
    late.commit()

import pyrqlite  # after the handler, which therefore runs after any of the driver's

late = pyrqlite.connect(sys.argv[1])
late.lock("late")
child = multiprocessing.get_context("fork").Process(target=hold, args=["child"])
child.start()
child.join()

hold("job")
waiter = pyrqlite.connect(sys.argv[1], connect_timeout=31)
threading.Thread(target=waiter.lock, args=["job"], daemon=True).start()
watcher = pyrqlite.connect(sys.argv[1], autocommit=True)
while watcher.execute("SELECT count(DISTINCT ticket) FROM _pyrqlite_tickets").fetchone() < (3,):
    time.sleep(0.01)
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_exit_leaves_no_ticket_after_the_applications_handlers(server, other):
    subprocess.run([sys.executable, "-c", EXITS, server.url], check=True, timeout=120)

    assert query(other, f"SELECT * FROM {QUEUE}") == []
    assert query(other, "SELECT name FROM u") == [("late",)]
