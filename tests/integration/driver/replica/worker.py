"""Processes that share a replica. Each works until stdin closes, then prints its counts as JSON.

Invariants: the accounts sum to 0, each ward has a doctor on duty, and row 0 of `counter` counts all
increments, including increments made without the driver. Only worker k writes row k of `counter`.
"""

import json
import random
import select
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pyrqlite
from pyrqlite import Connection
from tests import ROOT
from tests.support.clients import query
from tests.support.replica_sites import replica_of

WORKERS = 8
SCHEMA = f"""
CREATE TABLE counter (id INTEGER PRIMARY KEY, n INTEGER NOT NULL);
INSERT INTO counter VALUES {", ".join(f"({key}, 0)" for key in range(WORKERS + 1))};
CREATE TABLE account (id INTEGER PRIMARY KEY, grp INTEGER NOT NULL, n INTEGER NOT NULL, pad TEXT);
CREATE INDEX account_grp ON account (grp);
CREATE TABLE doctor (ward INTEGER, name TEXT, on_duty INTEGER NOT NULL, PRIMARY KEY (ward, name));
INSERT INTO doctor VALUES (0, 'a', 1), (0, 'b', 1), (1, 'a', 1), (1, 'b', 1);
"""
ACCOUNTS = 40
BUSY_ACCOUNTS = 8  # few enough for transfers to conflict
BALANCE = "SELECT n FROM account WHERE id = ?"
TOTAL = "SELECT n FROM counter WHERE id = 0"


def create_tables(connection: Connection) -> None:
    connection.executescript(SCHEMA)
    accounts = [(number, "x" * 500) for number in range(ACCOUNTS)]
    connection.executemany("INSERT INTO account VALUES (?, 1, 0, ?)", accounts)


def start_workers(stack: ExitStack, job: Callable, url: str, path: Path) -> list[subprocess.Popen]:
    """Start the workers with one of the jobs in this module. `stack` kills them."""
    workers = []
    for number in range(1, WORKERS + 1):
        command = [sys.executable, "-m", __name__, job.__name__, url, path, str(number)]
        worker = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        workers.append(stack.enter_context(worker))
        stack.callback(worker.kill)
    return workers


def is_running() -> bool:
    return not select.select([sys.stdin], [], [], 0)[0]


# Each transaction returns whether its reads satisfy the invariants.


def transfer(connection: Connection, accounts: int = BUSY_ACCOUNTS) -> bool:
    for key, change in zip(random.sample(range(accounts), 2), (1, -1), strict=True):
        [(n,)] = query(connection, BALANCE, key)
        connection.execute("UPDATE account SET n = ? WHERE id = ?", (n + change, key))
    return True


def audit(connection: Connection) -> bool:
    return not sum(query(connection, BALANCE, key)[0][0] for key in range(BUSY_ACCOUNTS))


def change_duty(connection: Connection) -> bool:
    ward, name = random.randrange(2), random.choice("ab")
    [(on_duty,)] = query(connection, "SELECT sum(on_duty) FROM doctor WHERE ward = ?", ward)
    connection.execute(
        "UPDATE doctor SET on_duty = ? WHERE ward = ? AND name = ?", (on_duty < 2, ward, name)
    )
    return bool(on_duty)


def increment(
    connection: Connection, read: str = "UPDATE counter SET n = n WHERE id = 0 RETURNING n"
) -> bool:
    [(n,)] = query(connection, read)
    connection.execute("UPDATE counter SET n = ? WHERE id = 0", (n + 1,))
    return True


# Each job adds its operations and the violations that it sees to `seen`.


def run_transactions(connect: Callable[..., Connection], number: int, seen: Counter[str]) -> None:
    connection = connect(lock_timeout=60)
    while is_running():
        body = random.choice([transfer, audit, change_duty, increment])
        begin = random.choice(["", "BEGIN"] * 4 + ["BEGIN IMMEDIATE"])
        seen["attempts"] += 1
        with suppress(pyrqlite.SerializationError):
            connection.execute(begin)
            is_possible = body(connection)
            seen["impossible"] += bool(begin) and not is_possible
            connection.commit()
            seen["impossible"] += not is_possible
            seen.update([body.__name__, begin or "implicit"])
        connection.rollback()
    seen["replica reads"] = replica_of(connection).reader.hits


def write_and_read(connect: Callable[..., Connection], number: int, seen: Counter[str]) -> None:
    autocommit, manual = connect(autocommit=True), connect()
    latest = written = 0
    while is_running():
        written += 1
        autocommit.execute("UPDATE counter SET n = ? WHERE id = ?", (written, number))
        pyrqlite.run_transaction(manual, partial(transfer, accounts=ACCOUNTS))
        pyrqlite.run_transaction(manual, partial(increment, read=TOTAL))
        seen["increments"] += 1
        for _ in range(1000):
            [(own,)] = query(autocommit, "SELECT n FROM counter WHERE id = ?", number)
            [(shared,)] = query(autocommit, TOTAL)
            rows = query(autocommit, "SELECT n FROM account WHERE grp = 1")
            seen["reads"] += 3
            seen["own write missing"] += own != written
            seen["back in time"] += shared < latest
            seen["torn"] += len(rows) != ACCOUNTS or sum(n for (n,) in rows) != 0
            latest = max(shared, latest)
            if not is_running():
                break
    seen["replica reads"] = replica_of(autocommit).reader.hits


if __name__ == "__main__":
    _, job, url, path, number = sys.argv
    counts: Counter[str] = Counter()
    globals()[job](partial(pyrqlite.connect, url, replica=path), int(number), counts)
    print(json.dumps(counts))
