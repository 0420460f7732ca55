"""A cluster outage does not count against `lock_timeout` or the holder's lease."""

import pytest

from pyrqlite import Connection, OperationalError
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only


@PROCESSES
@pytest.mark.parametrize(("outage", "end"), [(0, 5), (10, 14), (33, 35)])
def test_the_wait_is_extended_by_up_to_30_seconds(
    outage: int, end: int, process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    def each_round() -> None:
        if clock.now == 1:
            clock.now += outage
        keep(client)

    client.lock("report")
    clock.each_round = each_round
    waiter = connect(process=process, lock_timeout=5)
    for seconds in (end, 5):  # the outage does not extend the next wait
        began = clock.now
        with pytest.raises(OperationalError, match="database is locked"):
            waiter.lock("report")
        assert seconds <= clock.now - began <= seconds + 0.5


def test_holder_may_answer_heartbeat_request_after_outage(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    def stall(_: Request) -> None:
        if clock.now == 1.5:
            clock.now = 10

    client.lock("report")
    waiter = connect(process=1, lock_timeout=5)
    count_requests(waiter).before = stall
    clock.each_round = lambda: keep(client) if clock.now > 10 else None
    with pytest.raises(OperationalError, match="database is locked"):
        waiter.lock("report")


@PROCESSES
def test_wait_without_timeout_never_expires(
    process: int, client: Connection, connect: Connect, clock: Clock
) -> None:
    def each_round() -> None:
        clock.now += 1000
        keep(client)
        if clock.now > 3000:
            client.commit()

    client.lock("report")
    clock.each_round = each_round
    connect(process=process, timeout=None).lock("report")
    assert clock.now > 3000
