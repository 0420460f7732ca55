"""Processes restored from the same memory snapshot use distinct tickets and slots."""

import copy
import time

import pytest

from pyrqlite._database.state.lock_queue import LocalQueue
from pyrqlite._database.system_tables.idempotency_keys import IdempotencyKeys


def test_tickets() -> None:
    queue, names = LocalQueue(), frozenset("a")
    queue.remove(queue.join(names))
    assert copy.copy(queue).join(names).id != copy.copy(queue).join(names).id


@pytest.mark.parametrize(("idle", "is_kept"), [(1, True), (10, False), (-10, False)])
def test_slots(idle: int, is_kept: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", lambda: 100)
    keys = IdempotencyKeys()
    used = [keys.take(), keys.take()]
    for key in used:
        keys.release(key, is_applied=True)
    monkeypatch.setattr(time, "time", lambda: 100 + idle)
    assert (keys.take().slot in {key.slot for key in used}) == is_kept
