"""In autocommit mode, other writers cannot make a write with RETURNING fail."""

from __future__ import annotations

import pytest

from pyrqlite import OutcomeUnknownError
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from tests.exactly_once.conftest import Bank
from tests.exactly_once.proxy import (
    APPLY,
    DRY_RUN,
    Act,
    Message,
    Proxy,
    Reply,
    drop_answer,
    forward,
)

COUNT = "UPDATE t SET n = n + 1 WHERE id = 1"
# With a plain column it would be no transaction.
RETURNING = f"{COUNT} RETURNING n + 0"


class Rival:
    """Another client, which counts just before each request that would apply our write."""

    def __init__(self, bank: Bank, with_rows: Act) -> None:
        self._count = bank.execute(COUNT)
        self._with_rows = with_rows
        self.counted = 0

    def __call__(self, proxy: Proxy, message: Message) -> Reply:
        self._count()
        self.counted += 1
        act = self._with_rows if b"RETURNING json_array" in message.body else forward
        return act(proxy, message)


def contended(bank: Bank, rival: Rival) -> Proxy:
    return bank.proxy({APPLY: [rival] * 1000, DRY_RUN: [rival] * 1000})


def test_a_row_that_always_changes(bank: Bank) -> None:
    rival = Rival(bank, forward)
    connection = bank.connect(contended(bank, rival))
    [(n,)] = connection.execute(RETURNING).fetchall()
    assert bank.rows() == [(1, rival.counted + 1)] == [(1, n)]


def test_its_lost_rows_are_an_error(bank: Bank) -> None:
    def lose_first(proxy: Proxy, message: Message) -> Reply:
        is_write = IDEMPOTENCY_KEYS.encode() in message.body
        return (answers.pop() if is_write and answers else forward)(proxy, message)

    answers: list[Act] = [drop_answer]
    rival = Rival(bank, lose_first)
    connection = bank.connect(contended(bank, rival))
    with pytest.raises(OutcomeUnknownError, match="was applied, but") as caught:
        connection.execute(RETURNING)
    assert caught.value.applied
    assert bank.rows() == [(1, rival.counted + 1)]
