"""Planning a statement holds no lock that could deadlock a forked child process."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from unittest import mock

from pyrqlite._plan.plan import plan
from pyrqlite._sql.statement import parse_once


def test_two_threads_can_plan_at_once() -> None:
    both = Barrier(2)
    plans = [plan(parse_once(f"SELECT {n}"), None) for n in range(2)]
    with (
        mock.patch("pyrqlite._plan.plan.calls_in", side_effect=lambda _: both.wait(20)),
        ThreadPoolExecutor(2) as pool,
    ):
        assert len(set(pool.map(lambda query_plan: query_plan.calls, plans))) == 2
