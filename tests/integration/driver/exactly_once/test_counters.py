"""Counters match the acknowledged writes when many clients use a randomly failing proxy."""

import random
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyrqlite import OperationalError, OutcomeUnknownError, run_transaction
from pyrqlite.connection import Connection
from tests.integration.driver.proxied_sites import Site
from tests.support.proxy import (
    APPLY,
    DRY_RUN,
    INVALIDATE,
    TABLE,
    Act,
    Message,
    Proxy,
    Reply,
    bad_gateway,
    cut_response,
    drop_request,
    drop_response,
    duplicate,
    forward,
    reset,
)

pytestmark = pytest.mark.slow

CLIENTS, WRITES = 4, 12
FAULTS = (drop_request, drop_response, reset, cut_response, bad_gateway, duplicate)
STEPS = (TABLE, DRY_RUN, APPLY, INVALIDATE)


def inject_randomly(dice: random.Random, faults: Sequence[Act]) -> Act:
    def act(proxy: Proxy, message: Message) -> Reply:
        chosen = dice.choice(faults) if dice.random() < 0.4 else forward
        return chosen(proxy, message)

    return act


def increment(connection: Connection) -> None:
    (n,) = connection.execute("SELECT n FROM t WHERE id = 1").fetchone()
    connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))


@pytest.mark.parametrize("transactions", [False, True])
def test_counter_matches_acknowledged_writes(bank: Site, transactions: bool) -> None:
    faulty = inject_randomly(random.Random(1), FAULTS)
    proxy = bank.add_proxy({step: [faulty] * 10_000 for step in STEPS})

    def work(number: int) -> int:
        connection = bank.connect(proxy, autocommit=not transactions)
        done = 0
        for _ in range(WRITES):
            try:
                if transactions:
                    run_transaction(connection, increment)
                else:
                    connection.execute("UPDATE t SET n = n + 1 WHERE id = 1")
            except OutcomeUnknownError:
                raise
            except OperationalError:  # a dry run was lost: nothing was applied
                continue
            done += 1
        return done

    with ThreadPoolExecutor(CLIENTS) as pool:
        acknowledged = sum(pool.map(work, range(CLIENTS)))
    assert bank.rows() == [(1, acknowledged)]
    assert acknowledged == CLIENTS * WRITES or transactions
    assert proxy.count(INVALIDATE) > 0
