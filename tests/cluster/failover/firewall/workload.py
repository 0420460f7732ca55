"""List appends, bank transfers and single statements, and a check of their outcomes against the data."""

import random
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Literal

from tests.support.histories import Anomaly, Elements, Transaction, check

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
Tables = Mapping[str, Sequence[Sequence[Any]]]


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


def anomalies(calls: Sequence[Call], tables: Tables) -> Iterator[str]:
    """Yield a description of each anomaly."""
    lists: dict[int, Elements] = dict.fromkeys(range(KEYS), ())
    lists |= {key: tuple(map(int, text.split())) for key, text in tables["list"]}
    for _, key, place, element in sorted(tables["item"], key=lambda row: row[2]):
        if place != len(lists[key]):
            yield f"wrong place: {element}"
        lists[key] += (element,)
    stored = Counter(element for elements in lists.values() for element in elements)
    booked = Counter(row[1] for row in tables["ledger"])
    applied = []
    for call in calls:
        copies = [stored[element] for _, element in call.appends]
        if call.kind in ("transfer", "insert"):
            copies.append(booked[call.number])
        yield from _of_call(call, copies)
        if call.outcome == "ok" or any(copies):
            applied.append(call)
    yield from _of_bank(calls, tables)
    yield from _of_order(applied, lists)


def _of_call(call: Call, copies: Sequence[int]) -> Iterator[str]:
    """Check one call. `copies` holds the number of times each of its writes was stored."""
    is_ok, is_refused = call.outcome == "ok", call.kind == "violate_constraint"
    found = {
        "applied twice": any(count > 1 for count in copies),
        "lost": is_ok and not all(copies),
        "applied though failed": call.outcome == "failed" and any(copies),
        "torn": any(copies) and not all(copies),
        "wrong rowcount": is_ok and any(count != 1 for count in call.rowcounts),
        "wrong total": is_ok and call.total not in (None, ACCOUNTS * BALANCE),
        "outcome of another": is_ok if is_refused else call.error == "IntegrityError",
    }
    return (f"{name}: {call}" for name, is_found in found.items() if is_found)


def _of_bank(calls: Sequence[Call], tables: Tables) -> Iterator[str]:
    balances, rowids = dict.fromkeys(range(ACCOUNTS), BALANCE), {}
    for rowid, number, payer, payee, amount in tables["ledger"]:
        balances[payer] -= amount
        balances[payee] += amount
        rowids[number] = rowid
    if sorted(balances.items()) != sorted(map(tuple, tables["account"])):
        yield "wrong balances: they do not follow from the ledger"
    for call in calls:
        if (call.kind, call.outcome) == ("insert", "ok") and call.rowid != rowids.get(call.number):
            yield f"wrong lastrowid: {call}"


def _of_order(applied: Sequence[Call], lists: Mapping[int, Elements]) -> Iterator[str]:
    """Check serializability, and that each process reads its own writes."""
    writers = {
        appended: call for call in applied if call.outcome == "ok" for _, appended in call.appends
    }
    history = []
    for call in applied:
        if call.reads or call.appends:
            # An infinite end time disables real-time ordering, because a deposed leader may lack
            # other processes' writes.
            history.append(replace(call, end=inf, committed=True))
        for key, seen, _ in call.reads:
            missed = (
                writers[appended] for appended in lists[key][len(seen) :] if appended in writers
            )
            if any(writer.machine == call.machine and writer.end < call.start for writer in missed):
                yield f"own write missing: {call}"
    try:
        check(history, lists)
    except Anomaly as anomaly:
        yield f"not serializable: {anomaly}"
