"""Random transactions over a few lists, for any number of connections."""

import itertools
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random

from pyrqlite import Connection, SerializationError
from tests.support.clients import query
from tests.support.histories import Elements, Transaction

KEYS = 4
TABLE = "CREATE TABLE lists (key INTEGER PRIMARY KEY, elements TEXT NOT NULL)"
_READ = "SELECT elements FROM lists WHERE key = ?"
_APPEND = "UPDATE lists SET elements = elements || ? WHERE key = ?"
_UPSERT = (
    "INSERT INTO lists VALUES (?2, ?1) ON CONFLICT(key) "
    "DO UPDATE SET elements = elements || excluded.elements RETURNING elements"
)
# An expression hides the key from the driver.
_READ_BY_EXPRESSION = "SELECT trim(elements) || ' ' FROM lists WHERE key + 0 = ?"
_APPEND_BY_EXPRESSION = (
    "UPDATE lists SET elements = elements || ? WHERE key + 0 = ? RETURNING elements || ''"
)


def create(connection: Connection) -> None:
    """Create the empty lists. `connection` must be in autocommit mode."""
    connection.execute("DROP TABLE IF EXISTS lists")
    connection.execute(TABLE)
    connection.executemany("INSERT INTO lists VALUES (?, '')", [(key,) for key in range(KEYS)])


def stored_lists(connection: Connection) -> dict[int, Elements]:
    """Return the stored lists by key."""
    return {key: _elements(text) for key, text in query(connection, "SELECT * FROM lists")}


def _elements(text: str) -> Elements:
    return tuple(map(int, text.split()))


@dataclass
class Step:
    """The operations that a transaction can perform on the list `key`, with a new `element`."""

    connection: Connection
    transaction: Transaction
    key: int
    element: int

    def read(self, sql: str = _READ) -> str:
        [(text,)] = query(self.connection, sql, self.key)
        self.transaction.read(self.key, _elements(text))
        return text

    def read_many(self) -> None:
        sql = "SELECT key, elements FROM lists WHERE key <= ? ORDER BY key LIMIT 3"
        for key, text in query(self.connection, sql, self.key):
            self.transaction.read(key, _elements(text))

    def append(self, sql: str = _APPEND, prefix: str = "") -> None:
        cursor = self.connection.execute(sql, (f"{prefix}{self.element} ", self.key))
        assert cursor.rowcount == 1
        self.transaction.appends.append((self.key, self.element))
        if "RETURNING" in sql:
            [(text,)] = cursor.fetchall()
            self.transaction.read(self.key, _elements(text))

    def overwrite(self) -> None:
        """Append by read-modify-write, the pattern that is prone to lost updates."""
        self.append("UPDATE lists SET elements = ? WHERE key = ?", prefix=self.read())

    def write_and_undo(self) -> None:
        self.connection.execute("SAVEPOINT s")
        replace(self, key=(self.key + 1) % KEYS).read()
        self.connection.execute("UPDATE lists SET elements = 'gone' WHERE key = ?", (self.key,))
        self._undo()

    def see_and_undo(self) -> None:
        self.connection.execute("SAVEPOINT s")
        self.connection.execute(_APPEND, (f"{self.element} ", self.key))
        [(text,)] = query(self.connection, _READ, self.key)
        self.transaction.read(self.key, _elements(text)[:-1])
        self._undo()

    def _undo(self) -> None:
        self.connection.execute("ROLLBACK TO s")
        self.connection.execute("RELEASE s")


_OPERATIONS = (
    Step.read,
    Step.read,
    Step.read_many,
    Step.append,
    Step.overwrite,
    partial(Step.append, sql=f"{_APPEND} RETURNING elements"),
    partial(Step.append, sql=_UPSERT),
    Step.write_and_undo,
    partial(Step.read, sql=_READ_BY_EXPRESSION),
    partial(Step.append, sql=_APPEND_BY_EXPRESSION),
    Step.see_and_undo,
)


class Client:
    """One connection's random transactions, a statement at a time."""

    def __init__(
        self, connection: Connection, random: Random, numbers: Iterator[int], count: int
    ) -> None:
        self.history: list[Transaction] = []
        self.conflicts = 0
        self.steps = self._run(connection, random, numbers, count)

    def _run(
        self, connection: Connection, random: Random, numbers: Iterator[int], count: int
    ) -> Iterator[None]:
        """Run `count` transactions, yielding after each operation and each successful commit."""
        for _ in range(count):
            transaction = Transaction(next(numbers), time.monotonic())
            self.history.append(transaction)
            try:
                for _ in range(random.randint(1, 4)):
                    operation = random.choice(_OPERATIONS)
                    operation(Step(connection, transaction, random.randrange(KEYS), next(numbers)))
                    yield
                if random.random() < 0.1:
                    connection.rollback()
                    continue
                connection.commit()
            except SerializationError:
                connection.rollback()
                self.conflicts += 1
                continue
            transaction.committed, transaction.end = True, time.monotonic()
            yield


def clients(connections: Sequence[Connection], seed: int, transactions: int) -> list[Client]:
    """Create a client for each connection. `seed` determines their operations."""
    random, numbers = Random(seed), itertools.count(1)
    return [
        Client(connection, Random(random.random()), numbers, transactions)
        for connection in connections
    ]


def interleave(running: Sequence[Client], seed: int) -> None:
    """Run the clients to completion in a random interleaving."""
    random, waiting = Random(seed), list(running)
    while waiting:
        client = random.choice(waiting)
        if next(client.steps, StopIteration) is StopIteration:
            waiting.remove(client)


def history_of(running: Sequence[Client]) -> list[Transaction]:
    """Return the transactions of all clients."""
    return [transaction for client in running for transaction in client.history]
