"""Read a replica and write to the cluster until stdin closes, then print the counts as JSON.

Only worker k writes row k of `counter`; all workers increment row 0 in transactions. The rows of
`account` always sum to 0.
"""

import json
import os
import random
import sys
import threading
from collections import Counter
from collections.abc import Callable

import pyrqlite
from pyrqlite import Connection
from tests.support.replica_sites import replica_of

SCHEMA = """
CREATE TABLE counter (id INTEGER PRIMARY KEY, n INTEGER NOT NULL);
INSERT INTO counter VALUES (0, 0), (1, 0), (2, 0), (3, 0);
CREATE TABLE account (id INTEGER PRIMARY KEY, grp INTEGER NOT NULL, n INTEGER NOT NULL, pad TEXT);
CREATE INDEX account_grp ON account (grp);
"""
ACCOUNTS = 40


def work(urls: str, path: str, number: int, is_running: Callable[[], bool]) -> Counter[str]:
    """Return the counts of operations and of consistency violations."""
    seen: Counter[str] = Counter()
    autocommit = pyrqlite.connect(f"{urls}/?replica={path}", autocommit=True)
    manual = pyrqlite.connect(f"{urls}/?replica={path}")
    chance = random.Random(number)
    own = latest = written = 0

    def increment(connection: Connection) -> None:
        [(n,)] = connection.execute("SELECT n FROM counter WHERE id = 0").fetchall()
        connection.execute("UPDATE counter SET n = ? WHERE id = 0", (n + 1,))

    def transfer(connection: Connection) -> None:
        one, other = chance.sample(range(ACCOUNTS), 2)
        for row, change in ((one, 1), (other, -1)):
            [(n,)] = connection.execute("SELECT n FROM account WHERE id = ?", (row,)).fetchall()
            connection.execute("UPDATE account SET n = ? WHERE id = ?", (n + change, row))

    while is_running():
        written += 1
        autocommit.execute("UPDATE counter SET n = ? WHERE id = ?", (written, number))
        pyrqlite.run_transaction(manual, transfer)
        pyrqlite.run_transaction(manual, increment)
        seen["increments"] += 1
        for _ in range(1000):
            [(own,)] = autocommit.execute(
                "SELECT n FROM counter WHERE id = ?", (number,)
            ).fetchall()
            [(shared,)] = autocommit.execute("SELECT n FROM counter WHERE id = 0").fetchall()
            rows = autocommit.execute("SELECT n FROM account WHERE grp = 1").fetchall()
            seen["reads"] += 3
            seen["own write missing"] += own != written
            seen["back in time"] += shared < latest
            seen["torn"] += len(rows) != ACCOUNTS or sum(n for (n,) in rows) != 0
            latest = max(shared, latest)
            if not is_running():
                break
    seen["replica reads"] = replica_of(autocommit).reader.hits
    return seen


if __name__ == "__main__":
    _, urls, path, number = sys.argv
    waiting = threading.Thread(target=os.read, args=(sys.stdin.fileno(), 1), daemon=True)
    waiting.start()
    print(json.dumps(work(urls, path, int(number), waiting.is_alive)))
