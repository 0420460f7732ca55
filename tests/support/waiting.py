"""Simulated lock waits that take no real time.

Tests send heartbeats explicitly, and the clock advances only when a waiter sleeps.
"""

from collections.abc import Callable

import pytest

from pyrqlite import Connection
from pyrqlite._base import lease_renewal
from pyrqlite._database import leases, lock_waits
from pyrqlite._database.state import lock_queue
from pyrqlite._runner import Sender, run
from pyrqlite._transport.sans_io import SendAll, SendResult, Sleep
from pyrqlite._transport.wakeup import Wakeup

PROCESSES = pytest.mark.parametrize("process", [0, 1], ids=["same process", "other process"])


class Clock:
    """A fake clock for lock waiters that calls `each_round` twice per simulated second."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Install the clock, and treat every connection as belonging to a different thread."""
        self.now = 0.0
        self.each_round: Callable[[], object] = lambda: None
        for module in (leases, lock_waits, lock_queue):
            monkeypatch.setattr(module, "monotonic", lambda: self.now)
        monkeypatch.setattr(lock_waits, "Sleep", self.sleep)
        monkeypatch.setattr(lock_waits, "find_local_ticket", lambda _: None)
        monkeypatch.setattr(lock_queue.Ticket, "is_of_caller", False)
        monkeypatch.setattr(lock_queue, "taken_by_caller", lambda _: [])

    def sleep(self, seconds: float, wakeup: Wakeup[None] | None = None) -> Sleep:
        before, self.now = self.now, self.now + max(seconds, 0.25)
        if int(before * 2) != int(self.now * 2):
            self.each_round()
        return Sleep(0)


def keep(connection: Connection) -> None:
    """Send one heartbeat for all tickets of the connection's process."""
    session = connection._session
    flow = lease_renewal.send_heartbeat(session, set(session.database.locks.tickets()))
    run(flow, session.cluster.open_transport().send, send_all=_send_sequentially)


def _send_sequentially(io_operation: SendAll, send: Sender) -> list[SendResult]:
    return [
        SendResult(outgoing.node, send(outgoing.node, outgoing.request), 0.0)
        for outgoing in io_operation.sends
    ]
