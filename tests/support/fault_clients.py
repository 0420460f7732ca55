"""Clients that run during cluster faults, and a check of their outcomes against the data."""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from pyrqlite import OperationalError, OutcomeUnknownError, SerializationError
from pyrqlite.connection import Connection
from tests.support.io_modes import SYNC, IOMode
from tests.support.rqlited import wait_until

SCHEMA = (
    "DROP TABLE IF EXISTS written",
    "DROP TABLE IF EXISTS total",
    "CREATE TABLE written (client INTEGER, number INTEGER, part INTEGER)",
    "CREATE TABLE total (n INTEGER NOT NULL)",
    "INSERT INTO total VALUES (0)",
)
SECONDS = 90.0
Operation = tuple[int, int]
Perform = Callable[[Connection, Operation], object]


@dataclass
class Tally:
    """Operations grouped by reported outcome. `at` holds the time of each success."""

    acknowledged: set[Operation] = field(default_factory=set)
    failed: set[Operation] = field(default_factory=set)
    ambiguous: set[Operation] = field(default_factory=set)
    at: list[float] = field(default_factory=list)
    errors: list[OperationalError] = field(default_factory=list)

    @property
    def gap(self) -> float:
        """The longest time, in seconds, in which nothing succeeded."""
        return max((later - before for before, later in pairwise(sorted(self.at))), default=0.0)

    def __or__(self, other: Tally) -> Tally:
        """Merge two tallies."""
        return Tally(
            self.acknowledged | other.acknowledged,
            self.failed | other.failed,
            self.ambiguous | other.ambiguous,
            self.at + other.at,
            self.errors + other.errors,
        )

    def show_errors(self) -> None:
        """Print each distinct error message."""
        for text in sorted({str(error) for error in self.errors}):
            print(text)

    def summary(self, what: str) -> str:
        return (
            f"{what}: {len(self.acknowledged)} acknowledged, {len(self.failed)} failed, "
            f"{len(self.ambiguous)} ambiguous, longest gap {self.gap:.2f} s"
        )


class Clients:
    """`count` threads that call `perform` in a loop, each on its own connection.

    Clients are numbered from `first`. `inject_fault` or `stop_after` determines when they stop.
    """

    def __init__(
        self,
        connect: Callable[[], Connection],
        perform: Perform,
        count: int = 3,
        first: int = 0,
    ) -> None:
        self._first = first
        self._connect = connect
        self._perform = perform
        self._count = count
        self._lock = threading.Lock()
        self._done = [0] * count
        self._goals = [float("inf")] * count
        self._numbers = [itertools.count() for _ in range(count)]
        self._futures: list[Future[None]] = []
        self.tally = Tally()

    @contextmanager
    def working(self) -> Iterator[None]:
        """Run the clients during the block. On exit, wait for each to reach its goal."""
        self._goals = [float("inf")] * self._count
        with ThreadPoolExecutor(self._count) as pool:
            self._futures = [pool.submit(self._work, client) for client in range(self._count)]
            try:
                yield
                for future in self._futures:
                    future.result(SECONDS)
            finally:
                self._goals = [0.0] * self._count

    def inject_fault(self, fault: Callable[[], object], then: int) -> None:
        """Call `fault`, and let each client stop after `then` more acknowledged operations."""
        fault()
        self.stop_after(then)

    def stop_after(self, more: int) -> None:
        self._goals = [done + more for done in self._done]

    def wait(self, more: int) -> None:
        """Wait until each client has completed `more` additional operations."""
        goals = [done + more for done in self._done]

        def reached() -> bool:
            for future in self._futures:
                if future.done():
                    future.result()
            return all(done >= goal for done, goal in zip(self._done, goals, strict=True))

        wait_until(reached, what=f"{more} operations of each client", seconds=SECONDS)

    def _work(self, client: int) -> None:
        with closing(self._connect()) as connection:
            for number in self._numbers[client]:
                if self._done[client] >= self._goals[client]:
                    return
                self._done[client] += self._try(connection, (self._first + client, number))

    def _try(self, connection: Connection, operation: Operation) -> bool:
        """Perform an operation, record its outcome, and return whether it was acknowledged."""
        tally = self.tally
        try:
            self._perform(connection, operation)
        except OperationalError as error:
            kind = tally.ambiguous if isinstance(error, OutcomeUnknownError) else tally.failed
            with self._lock:
                kind.add(operation)
                tally.errors.append(error)
            if not connection.autocommit:
                connection.rollback()
            return False
        with self._lock:
            tally.acknowledged.add(operation)
            tally.at.append(time.monotonic())
        return True


def write(connection: Connection, operation: Operation) -> None:
    """One autocommit write."""
    connection.execute("INSERT INTO written VALUES (?, ?, 0)", operation)


def transact(connection: Connection, operation: Operation) -> None:
    """Run a transaction with one read and three writes, retrying on conflict."""
    while True:
        try:
            (n,) = connection.execute("SELECT n FROM total").fetchone()
            for part in (0, 1):
                connection.execute("INSERT INTO written VALUES (?, ?, ?)", (*operation, part))
            connection.execute("UPDATE total SET n = ?", (n + 1,))
            connection.commit()
        except SerializationError:
            connection.rollback()
            continue
        return


@dataclass(frozen=True)
class Work:
    name: str
    perform: Perform
    autocommit: bool
    parts: int


WRITES = Work("writes", write, True, 1)
TRANSACTIONS = Work("transactions", transact, False, 2)

LEVELS = ("none", "weak", "linearizable", "strong")


@dataclass
class Watch:
    """Counts stale reads by level. A read is stale if it misses a previously acknowledged write."""

    acknowledged: int = 0
    stale: Counter[str] = field(default_factory=Counter)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def write(self, connection: Connection, operation: Operation) -> None:
        """Write, and count the write once it is acknowledged."""
        write(connection, operation)
        with self.lock:
            self.acknowledged += 1

    def read(self, level: str) -> Callable[[Connection, Operation], None]:
        def perform(connection: Connection, operation: Operation) -> None:
            before = self.acknowledged
            query = "SELECT count(*) FROM written"
            (seen,) = connection.execute(query, level=level).fetchone()
            self.stale[level] += seen < before

        return perform


def connection_factory(
    hosts: Sequence[str], *, io_mode: IOMode = SYNC, **options: Any
) -> Callable[[], Connection]:
    """Return a connection factory for `hosts`."""
    options = {"autocommit": True, "timeout": 2.0, "connect_timeout": 1.0, **options}
    return lambda: io_mode.connect(f"http://{','.join(hosts)}", **options)


def check(connect: Callable[[], Connection], tally: Tally, parts: int = 1) -> None:
    """Assert that acknowledged writes are stored once and in full, and failed writes not at all."""
    with closing(connect()) as connection:
        query = "SELECT client, number, part FROM written ORDER BY client, number, part"
        rows = connection.execute(query, level="strong").fetchall()
        (total,) = connection.execute("SELECT n FROM total", level="strong").fetchone()
    there = {(client, number) for client, number, _ in rows}
    assert len(rows) == len(set(rows)) == len(there) * parts, "applied twice, or in part"
    assert tally.acknowledged <= there, "an acknowledged write is lost"
    assert not tally.failed & there, "a write reported as failed was stored"
    assert there <= tally.acknowledged | tally.ambiguous
    if parts > 1:
        assert total == len(there)
