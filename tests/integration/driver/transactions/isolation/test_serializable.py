"""Random concurrent transactions have the results of some serial order."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from pyrqlite import Connection
from pyrqlite._database import lock_waits
from pyrqlite.connection import run_transaction
from tests.integration.driver.transactions import workload
from tests.integration.driver.transactions.workload import clients, history_of, interleave
from tests.support.clients import Connect, connection_factory, query
from tests.support.histories import Anomaly, Transaction, check
from tests.support.io_modes import asyncio_is_slow
from tests.support.limits import without_validation
from tests.support.rqlited import RqlitedCluster

io_mode = asyncio_is_slow

SEEDS = [1, 2, 3]


def make_transaction(
    number: int, appends: list[tuple[int, int]], reads: list[tuple[int, tuple[int, ...]]]
) -> Transaction:
    transaction = Transaction(number, 0.0, 1.0, True)
    for key, seen in reads:
        transaction.read(key, seen)
    transaction.appends += appends
    return transaction


class TestChecker:
    """Tests for the serializability checker itself."""

    def test_serial_history(self) -> None:
        history = [make_transaction(1, [(0, 10)], []), make_transaction(2, [(0, 20)], [(0, (10,))])]
        assert check(history, {0: (10, 20)}) == 1

    @pytest.mark.parametrize(
        ("history", "final"),
        [
            (
                [
                    make_transaction(1, [(0, 1)], [(0, ())]),
                    make_transaction(2, [(0, 2)], [(0, ())]),
                ],
                {0: (1, 2)},
            ),
            (
                [
                    make_transaction(1, [(0, 1)], [(1, ())]),
                    make_transaction(2, [(1, 2)], [(0, ())]),
                ],
                {0: (1,), 1: (2,)},
            ),
            ([make_transaction(1, [(0, 1)], [])], {0: ()}),
            ([make_transaction(1, [], [(0, (7,))])], {0: ()}),
            (
                [
                    make_transaction(1, [(0, 1), (1, 2)], []),
                    make_transaction(2, [], [(0, (1,)), (1, ())]),
                ],
                {0: (1,), 1: (2,)},
            ),
        ],
        ids=["lost update", "write skew", "lost append", "aborted read", "read skew"],
    )
    def test_anomalies(self, history: list[Transaction], final: dict[int, tuple[int, ...]]) -> None:
        with pytest.raises(Anomaly):
            check(history, final)

    def test_real_time_order_is_checked(self) -> None:
        stale = make_transaction(2, [], [(0, ())])
        stale.start, stale.end = 2.0, 3.0
        with pytest.raises(Anomaly):
            check([make_transaction(1, [(0, 1)], []), stale], {0: (1,)})


class TestInterleaved:
    """Deterministic interleavings of statements in a single thread."""

    @pytest.fixture(autouse=True)
    def _nobody_waits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Never wait for a lock, because the holder runs in the same thread."""
        monkeypatch.setattr(lock_waits, "_OPTIONAL_SECONDS", -1.0)

    @pytest.mark.parametrize("seed", SEEDS)
    def test_is_serializable(self, seed: int, connect: Connect, other: Connection) -> None:
        workload.create(other)
        running = clients([connect() for _ in range(4)], seed, 15)
        interleave(running, seed)
        history = history_of(running)
        committed = sum(transaction.committed for transaction in history)
        assert check(history, workload.stored_lists(other)) > committed
        assert committed >= 15
        assert sum(client.conflicts for client in running) >= 5

    @pytest.mark.parametrize("seed", SEEDS)
    @pytest.mark.slow
    def test_is_not_serializable_without_validation(
        self, seed: int, connect: Connect, other: Connection
    ) -> None:
        workload.create(other)
        running = clients([connect() for _ in range(4)], seed, 15)
        with without_validation():
            interleave(running, seed)
        assert sum(client.conflicts for client in running) == 0
        with pytest.raises(Anomaly):
            check(history_of(running), workload.stored_lists(other))


def in_threads(jobs: Sequence[Callable[[], None]]) -> None:
    """Run the jobs concurrently, and raise the first error."""
    start = threading.Barrier(len(jobs))

    def run(job: Callable[[], None]) -> None:
        start.wait(10)
        job()

    with ThreadPoolExecutor(len(jobs)) as pool:
        for future in [pool.submit(run, job) for job in jobs]:
            future.result(60)


def check_threads(connections: Sequence[Connection], seed: int, transactions: int) -> None:
    """Run the clients in parallel threads and check their history."""
    running = clients(connections, seed, transactions)
    in_threads([lambda client=client: list(client.steps) and None for client in running])  # type: ignore[misc]
    history = history_of(running)
    assert sum(transaction.committed for transaction in history) >= len(connections)
    check(history, workload.stored_lists(connections[0]))


ACCOUNTS = 8


def transfers(connection: Connection, seed: int, count: int) -> Callable[[], None]:
    """Return a job that runs `count` read-modify-write transfers between random accounts."""
    random = Random(seed)

    def transfer(within: Connection) -> None:
        giver, taker = random.sample(range(ACCOUNTS), 2)
        balances = dict(query(within, "SELECT id, n FROM bank WHERE id IN (?, ?)", giver, taker))
        amount = random.randint(1, 10)
        sql = "UPDATE bank SET n = ? WHERE id = ?"
        within.execute(sql, (balances[giver] - amount, giver))
        within.execute(sql, (balances[taker] + amount, taker))

    def run() -> None:
        for _ in range(count):
            run_transaction(connection, transfer)

    return run


def check_bank(connections: Sequence[Connection], count: int) -> None:
    """Assert that the total balance is constant, both for a concurrent reader and at the end."""
    bank = connections[0]
    with bank.transaction():
        bank.execute("DROP TABLE IF EXISTS bank")
        bank.execute("CREATE TABLE bank (id INTEGER PRIMARY KEY, n INTEGER NOT NULL)")
        bank.executemany("INSERT INTO bank VALUES (?, 100)", [(n,) for n in range(ACCOUNTS)])
    *writers, reader = connections
    sums: list[int] = []

    def total(connection: Connection) -> int:
        return sum(n for (n,) in query(connection, "SELECT n FROM bank"))

    def look() -> None:
        sums.extend(run_transaction(reader, total) for _ in range(5))

    in_threads([*(transfers(writer, n, count) for n, writer in enumerate(writers)), look])
    assert sums == [100 * ACCOUNTS] * 5
    assert query(bank, "SELECT sum(n), count(*) FROM bank") == [(100 * ACCOUNTS, ACCOUNTS)]


class TestThreads:
    def test_is_serializable(self, connect: Connect, other: Connection) -> None:
        workload.create(other)
        check_threads([connect() for _ in range(4)], 1, 8)

    def test_bank_keeps_its_sum(self, connect: Connect) -> None:
        check_bank([connect() for _ in range(7)], 3)


class TestCluster:
    """The same workloads on three nodes, with the clients spread across them."""

    @pytest.fixture
    def connections(self, rqlited_cluster: RqlitedCluster) -> Iterator[list[Connection]]:
        opened: list[Connection] = []
        for number in range(7):
            connection_factory(rqlited_cluster.urls[number % 3], opened)()
        yield opened
        for connection in opened:
            connection.rollback()
            connection.close()

    def test_is_serializable(self, connections: list[Connection]) -> None:
        connections[0].autocommit = True
        workload.create(connections[0])
        connections[0].autocommit = False
        check_threads(connections[:6], 1, 8)

    def test_bank_keeps_its_sum(self, connections: list[Connection]) -> None:
        check_bank(connections, 4)
