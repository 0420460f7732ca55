"""A turn waits for another turn only while that wait can succeed."""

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


def holder_of(queues: RowQueues, is_alive: bool = True) -> Turn:
    """Return a turn that has seen the rows, and is between two calls."""
    turn = Turn(queues, owner=queues, is_alive=lambda: is_alive)
    turn.join(ROWS, ("UPDATE account SET n = 0 RETURNING n", 0))
    assert list(turn.see(ROWS, timeout=None)) == []
    turn.end_call()
    return turn


@pytest.mark.parametrize("is_alive", [False, True])
def test_closed_connection_is_not_awaited(is_alive: bool) -> None:
    queues = RowQueues()
    holder_of(queues, is_alive)

    assert waits_to_see(queues) is is_alive


def test_call_of_an_expired_turn_is_not_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    queues = RowQueues()
    holder = holder_of(queues)
    monkeypatch.setattr(row_turns, "monotonic", lambda: 3.0)
    holder.begin_call()

    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(waits_to_see, queues).result()


def test_commit_renews_an_expired_turn(monkeypatch):
    queues = RowQueues()
    holder = holder_of(queues)
    monkeypatch.setattr(row_turns, "monotonic", lambda: 3.0)
    assert list(holder.wait_to_commit(timeout=None)) == []

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(waits_to_see, queues).result()


def test_turn_is_the_older_one_again_after_standing_back():
    queues = RowQueues()
    older = Turn(queues, owner=queues, is_alive=lambda: True)
    older.join(ROWS, ("UPDATE account SET n = n + 1", 0))
    list(older.stand_back(iter(())))
    older.end_call()

    assert waits_to_see(queues)


def test_own_connection_is_awaited_while_another_thread_uses_it() -> None:
    queues = RowQueues()
    holder = holder_of(queues)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(holder.begin_call).result()

    assert waits_to_see(queues)


def test_turn_that_has_ended_stops_waiting() -> None:
    # As when another thread rolls the waiting transaction back.
    queues = RowQueues()
    holder_of(queues)
    assert waits_to_see(queues)
    waiter = Turn(queues, owner=queues, is_alive=lambda: True)
    waiter.join(ROWS, ("UPDATE account SET n = 1 RETURNING n", 0))
    flow = waiter.see(ROWS, timeout=None)
    next(flow)

    waiter.end()

    assert next(flow, None) is None


def test_only_recent_contended_statements_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_turns, "_REMEMBERED_STATEMENTS", 2)
    queues = RowQueues()
    statements = [f"UPDATE account SET n = {number}" for number in range(3)]
    for sql in statements:
        queues.record_rival(sql)

    assert list(map(queues.take_locked_run, statements)) == [False, True, True]


def test_queue_of_a_row_goes_with_its_last_turn() -> None:
    queues = RowQueues()
    holder_of(queues).end()

    assert queues.turns == {}


def test_forgotten_commit_may_have_written_any_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_turns, "_REMEMBERED_ROWS", 1)
    queues = RowQueues()
    queues.record_commit(["a/1", "a/2"])
    assert not queues.has_commit_after(0, ["a/9"])

    queues.record_commit(["a/3"])

    assert queues.has_commit_after(0, ["a/1"])
    assert queues.has_commit_after(0, ["a/9"])
    assert not queues.has_commit_after(1, ["a/1"])
