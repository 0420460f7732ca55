"""TPC-C-style transactions take one Raft entry each and return the same results as SQLite."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from tests.support.meter import measure

# `w` is a warehouse, `d` a district, `c` a customer, `o` an order and `i` an item.
TABLES = {
    "warehouse": "w SMALLINT PRIMARY KEY, income FLOAT",
    "district": "w INT REFERENCES warehouse, d INT, income FLOAT, next_order INT, PRIMARY KEY (w, d)",
    "customer": """w INT, d INT, c INT, last TEXT, first TEXT, balance FLOAT, PRIMARY KEY (w, d, c),
        UNIQUE (w, d, last, first), FOREIGN KEY (w, d) REFERENCES district""",
    "history": """w INT, d INT, c INT, amount FLOAT, FOREIGN KEY (w, d, c) REFERENCES customer""",
    "item": "i INTEGER PRIMARY KEY, price FLOAT",
    "stock": "w INT REFERENCES warehouse, i INT REFERENCES item, quantity INT, PRIMARY KEY (w, i)",
    "orders": """w INT, d INT, o INT DEFAULT '0' NOT NULL, c INT, carrier INT, PRIMARY KEY (w, d, o),
        UNIQUE (w, d, c, o), FOREIGN KEY (w, d, c) REFERENCES customer""",
    "waiting": "w INT, d INT, o INT, PRIMARY KEY (d, w, o), FOREIGN KEY (w, d, o) REFERENCES orders",
    "line": """w INT, d INT, o INT, n INT, i INT, amount FLOAT, delivered TIMESTAMP, PRIMARY KEY (w, d, o, n),
        FOREIGN KEY (w, d, o) REFERENCES orders, FOREIGN KEY (i, w) REFERENCES stock (i, w)""",
}
# As in the benchmark, 900 orders wait in each district.
ROWS = """
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 900)
INSERT INTO item SELECT n, n / 4.0 FROM numbers;
INSERT INTO warehouse VALUES (1, 0);
INSERT INTO stock SELECT 1, i, 50 FROM item;
INSERT INTO district SELECT 1, i, 0, 901 FROM item WHERE i <= 3;
INSERT INTO customer SELECT w, d, i, 'family ' || (i / 3), i, 0 FROM district, item;
INSERT INTO orders SELECT w, d, c, c, NULL FROM customer;
INSERT INTO waiting SELECT w, d, o FROM orders;
INSERT INTO line SELECT w, d, o, i, i, price, NULL FROM orders, item WHERE i <= 2;
"""
Run = Callable[..., list[Any]]


def new_order(run: Run) -> None:
    [(o,)] = run("SELECT next_order FROM district WHERE w = ? AND d = ?", 1, 2)
    run("SELECT last FROM customer WHERE w = ? AND d = ? AND c = ?", 1, 2, 7)
    run("UPDATE district SET next_order = ? WHERE w = ? AND d = ?", o + 1, 1, 2)
    run("INSERT INTO orders VALUES (?, ?, ?, ?, NULL)", 1, 2, o, 7)
    run("INSERT INTO waiting VALUES (?, ?, ?)", 1, 2, o)
    for n, i in enumerate([5, 80, 311, 5, 702]):
        [(price,)] = run("SELECT price FROM item WHERE i = ?", i)
        [(quantity,)] = run("SELECT quantity FROM stock WHERE i = ? AND w = ?", i, 1)
        run("UPDATE stock SET quantity = ? WHERE i = ? AND w = ?", quantity - 2, i, 1)
        run("INSERT INTO line VALUES (?, ?, ?, ?, ?, ?, NULL)", 1, 2, o, n, i, 2 * price)


def payment(run: Run) -> None:
    by_name = "SELECT c, balance FROM customer WHERE w = ? AND d = ? AND last = ? ORDER BY first"
    c, balance = run(by_name, 1, 2, "family 4")[1]
    run("UPDATE warehouse SET income = income + ? WHERE w = ?", 9.5, 1)
    run("UPDATE district SET income = income + ? WHERE w = ? AND d = ?", 9.5, 1, 2)
    run("UPDATE customer SET balance = ? WHERE w = ? AND d = ? AND c = ?", balance - 9.5, 1, 2, c)
    run("INSERT INTO history VALUES (?, ?, ?, ?)", 1, 2, c, 9.5)


def delivery(run: Run) -> None:
    of_order = "WHERE w = ? AND d = ? AND o = ?"
    for d in (1, 2, 3):
        [(o,)] = run("SELECT o FROM waiting WHERE w = ? AND d = ? AND o > -1 LIMIT 1", 1, d)
        [(c,)] = run(f"SELECT c FROM orders {of_order}", 1, d, o)
        [(total,)] = run(f"SELECT sum(amount) FROM line {of_order}", 1, d, o)
        run(f"DELETE FROM waiting {of_order}", 1, d, o)
        run(f"UPDATE orders SET carrier = ? {of_order}", 4, 1, d, o)
        run(f"UPDATE line SET delivered = ? {of_order}", "2024-05-01 12:00:00", 1, d, o)
        run(
            "UPDATE customer SET balance = balance + ? WHERE w = ? AND d = ? AND c = ?",
            total,
            1,
            d,
            c,
        )


@pytest.mark.parametrize("work", [new_order, payment, delivery])
def test_transaction_takes_one_raft_entry(url: str, work: Callable[[Run], None]) -> None:
    def transact(connection: Any) -> None:
        def run(sql: str, *values: object) -> list[Any]:
            cursor = connection.execute(sql, values)
            return list(cursor) if cursor.description else []

        with connection:
            work(run)

    script = "".join(f"CREATE TABLE {name} ({columns});" for name, columns in TABLES.items()) + ROWS
    with closing(pyrqlite.connect(url)) as ours, closing(sqlite3.connect(":memory:")) as oracle:
        for connection in (ours, oracle):
            connection.executescript(script)
            connection.commit()
            transact(connection)
        assert measure(lambda: transact(ours)).entries == 1
        transact(oracle)
        for name in TABLES:
            assert set(ours.execute(f"SELECT * FROM {name}")) == set(
                oracle.execute(f"SELECT * FROM {name}")
            )
