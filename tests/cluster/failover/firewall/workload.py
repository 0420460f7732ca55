"""List appends, bank transfers and single statements, each recorded in a `Call`."""

import random
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any, Literal

from tests.support.histories import Transaction

# Even keys store a list in one `list` row. Odd keys store one `item` row per element.
KEYS = 48
ACCOUNTS = 60
BALANCE = 100
SCHEMA = f"""
CREATE TABLE list (key INTEGER PRIMARY KEY, elements TEXT NOT NULL DEFAULT '');
CREATE TABLE item (id INTEGER PRIMARY KEY, key INT, place INT, element INT);
CREATE INDEX item_key ON item (key);
CREATE TABLE account (id INTEGER PRIMARY KEY, balance INT NOT NULL DEFAULT {BALANCE});
CREATE TABLE ledger (
    id INTEGER PRIMARY KEY, call INT, payer INT REFERENCES account, payee INT REFERENCES account, amount INT
);
INSERT INTO list (key) VALUES {",".join(f"({key})" for key in range(0, KEYS, 2))};
INSERT INTO account (id) VALUES {",".join(f"({key})" for key in range(ACCOUNTS))};
"""
_BOOK = "INSERT INTO ledger (call, payer, payee, amount) VALUES (?, ?, ?, ?)"

# Yields (SQL, parameters) and receives the cursor, so both threads and tasks can drive it.
Steps = Generator[tuple[str, tuple[object, ...]], Any]


@dataclass(kw_only=True)
class Call(Transaction):
    """One transaction or autocommit statement. Times come from `time.monotonic()`."""

    machine: str
    kind: str
    outcome: Literal["ok", "failed", "unknown"] = "ok"
    error: str = ""
    rowcounts: list[int] = field(default_factory=list)
    rowid: int | None = None
    total: int | None = None


def _read(call: Call, key: int) -> Steps:
    if key % 2:
        cursor = yield "SELECT element FROM item WHERE key = ? ORDER BY place", (key,)
        seen = [element for (element,) in cursor]
    else:
        cursor = yield "SELECT elements FROM list WHERE key = ?", (key,)
        seen = list(map(int, next(cursor)[0].split()))
    call.read(key, tuple(seen))


def _append(call: Call, key: int) -> Steps:
    element = 10 * call.number + len(call.appends)
    call.appends.append((key, element))
    if key % 2:
        (place,) = next((yield "SELECT count(*) FROM item WHERE key = ?", (key,)))
        cursor = yield "INSERT INTO item VALUES (NULL, ?, ?, ?)", (key, place, element)
    else:
        sql = "UPDATE list SET elements = elements || ? WHERE key = ?"
        cursor = yield sql, (f"{element} ", key)
    call.rowcounts.append(cursor.rowcount)


def lists(call: Call) -> Steps:
    for _ in range(random.randint(1, 3)):
        yield from random.choice([_read, _append])(call, random.randrange(KEYS))


def transfer(call: Call) -> Steps:
    (payer, payee), amount = random.sample(range(ACCOUNTS), 2), random.randint(1, 9)
    (left,) = next((yield "SELECT balance FROM account WHERE id = ?", (payer,)))
    yield "UPDATE account SET balance = ? WHERE id = ?", (left - amount, payer)
    yield "UPDATE account SET balance = balance + ? WHERE id = ?", (amount, payee)
    yield _BOOK, (call.number, payer, payee, amount)


def total(call: Call) -> Steps:
    (low,) = next((yield "SELECT sum(balance) FROM account WHERE id < ?", (ACCOUNTS // 2,)))
    (high,) = next((yield "SELECT sum(balance) FROM account WHERE id >= ?", (ACCOUNTS // 2,)))
    call.total = low + high


def append(call: Call) -> Steps:
    return _append(call, random.randrange(0, KEYS, 2))


def read(call: Call) -> Steps:
    return _read(call, random.randrange(0, KEYS, 2))


def insert(call: Call) -> Steps:
    cursor = yield _BOOK, (call.number, 0, 0, 0)
    call.rowcounts.append(cursor.rowcount)
    call.rowid = cursor.lastrowid


def violate_constraint(call: Call) -> Steps:
    yield "UPDATE account SET balance = NULL WHERE id = ?", (random.randrange(ACCOUNTS),)


TRANSACTIONS = (lists, transfer, total)
WEIGHTS: dict[Callable[[Call], Steps], int] = {
    lists: 4, transfer: 2, total: 1, append: 4, insert: 2, violate_constraint: 1, read: 8,
}  # fmt: skip
