"""A transaction that fetches a large table lets other tasks run."""

import asyncio
import gc
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite._plan.conflicts.predicate import TableLayout
from pyrqlite._transaction.workspace import predicate_queries, prefetch, workspace
from tests.support import catalog

ROWS = 16_000
INCREMENT = "UPDATE document SET stock = stock + 1 WHERE name = 'old 1'"


@pytest.fixture(autouse=True)
def _large_table(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    catalog.create(url, "document", ROWS)
    monkeypatch.setattr(workspace, "scale_for", lambda _: 64)  # as after many dry runs


@pytest.mark.parametrize("change", ["data = data", "data = '1'", "name = 'new'"])
@pytest.mark.slow
def test_large_fetch_is_spread_over_loop_iterations(
    url: str, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    iterations = [Counter[str]()]

    def count(owner: object, name: str, rows_in: Callable[[Any], int]) -> None:
        function = getattr(owner, name)

        def counted(*arguments: Any, **options: Any) -> Any:
            iterations[-1][name] += rows_in(arguments)
            return function(*arguments, **options)

        monkeypatch.setattr(owner, name, counted)

    count(predicate_queries, "unpack_rows", lambda texts: str(texts).count("old "))  # decoded
    count(TableLayout, "identity", lambda _: 1)  # loaded
    count(prefetch, "encode", lambda rows: str(rows).count("old "))  # compared

    def next_iteration() -> None:
        if iterations[-1]:
            iterations.append(Counter())
        asyncio.get_running_loop().call_soon(next_iteration)

    async def transact() -> None:
        next_iteration()
        one = await pyrqlite.aio.connect(url)
        other = await pyrqlite.aio.connect(url, autocommit=True)
        try:
            await one.execute(INCREMENT)
            cursor = await one.execute("SELECT sum(stock) FROM document")
            assert await cursor.fetchall() == [(5 * ROWS + 1,)]
            await other.execute(f"UPDATE document SET {change} WHERE name = 'old {ROWS}'")
            await one.commit()
        finally:
            await one.close()
            await other.close()

    asyncio.run(transact())
    for name in "unpack_rows", "identity", "encode":
        counts = [iteration[name] for iteration in iterations]
        assert sum(counts) >= ROWS, name
        assert max(counts) <= ROWS / 3, name


@pytest.mark.parametrize("condition", ["", "WHERE maker_id = 1"])
@pytest.mark.slow
@pytest.mark.own_process
def test_the_garbage_collector_need_not_visit_the_rows(url: str, condition: str) -> None:
    def tracked() -> int:
        gc.collect()
        gc.collect()  # each collection untracks one level of tuples
        return len(gc.get_objects())

    with closing(pyrqlite.connect(url)) as connection:
        connection.execute(INCREMENT)
        before = tracked()
        connection.execute(f"SELECT sum(stock) FROM document {condition}")
        assert tracked() - before < ROWS / 10
        connection.rollback()
