"""A turn waits for another turn's running call, unless it is nested inside that call."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pyrqlite._database.state import row_turns
from pyrqlite._database.state.row_turns import RowQueues, Turn

ROWS = ["account/1"]


@pytest.fixture(autouse=True)
def frozen_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_turns, "monotonic", lambda: 0.0)


def waits_to_see(queues: RowQueues) -> bool:
    """Join the queue in a call that never ends, and return whether the turn has to sleep."""
    turn = Turn(queues, owner=queues, is_alive=lambda: True)
    turn.join(ROWS, ("UPDATE account SET n = n + 1 RETURNING n", 0))
    return next(turn.see(ROWS, timeout=None), None) is not None


def test_nested_call_does_not_wait() -> None:
    # As in a logging handler, the outer call cannot end before the inner one.
    queues = RowQueues()
    assert not waits_to_see(queues)

    assert not waits_to_see(queues)


def test_call_of_another_thread_waits() -> None:
    queues = RowQueues()
    assert not waits_to_see(queues)

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(waits_to_see, queues).result()
