"""Run transactions on a replica until stdin closes, then print the counts as JSON.

Invariants: the accounts sum to 0, each ward has a doctor on duty, and `total.n` counts all
increments, including increments made without the driver.
"""

import json
import random
import select
import sys
from collections import Counter
from contextlib import suppress

import pyrqlite
from pyrqlite import Connection
from tests.support.clients import query
from tests.support.replica_sites import replica_of

SCHEMA = """
CREATE TABLE account (id INTEGER PRIMARY KEY, n INTEGER NOT NULL);
INSERT INTO account VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0);
CREATE TABLE doctor (ward INTEGER, name TEXT, on_duty INTEGER NOT NULL, PRIMARY KEY (ward, name));
INSERT INTO doctor SELECT id, column1, 1 FROM account, (VALUES ('a'), ('b')) WHERE id < 2
ORDER BY id, column1;
CREATE TABLE total (id INTEGER PRIMARY KEY, n INTEGER NOT NULL);
INSERT INTO total VALUES (1, 0);
"""
BALANCE = "SELECT n FROM account WHERE id = ?"


# Each transaction returns whether its reads satisfy the invariants.


def transfer(connection: Connection) -> bool:
    for key, change in zip(random.sample(range(8), 2), (1, -1), strict=True):
        [(n,)] = query(connection, BALANCE, key)
        connection.execute("UPDATE account SET n = ? WHERE id = ?", (n + change, key))
    return True


def audit(connection: Connection) -> bool:
    return not sum(query(connection, BALANCE, key)[0][0] for key in range(8))


def change_duty(connection: Connection) -> bool:
    ward, name = random.randrange(2), random.choice("ab")
    [(on_duty,)] = query(connection, "SELECT sum(on_duty) FROM doctor WHERE ward = ?", ward)
    connection.execute(
        "UPDATE doctor SET on_duty = ? WHERE ward = ? AND name = ?", (on_duty < 2, ward, name)
    )
    return bool(on_duty)


def increment(connection: Connection) -> bool:
    [(n,)] = query(connection, "UPDATE total SET n = n WHERE id = 1 RETURNING n")
    connection.execute("UPDATE total SET n = ? WHERE id = 1", (n + 1,))
    return True


def work(url: str, path: str) -> Counter[str]:
    """Return the counts of commits, by kind, and of invariant violations."""
    seen: Counter[str] = Counter()
    connection = pyrqlite.connect(url, replica=path, lock_timeout=60)
    while not select.select([sys.stdin], [], [], 0)[0]:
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
    return seen


if __name__ == "__main__":
    print(json.dumps(work(*sys.argv[1:])))
