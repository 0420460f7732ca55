"""Two transaction workloads and two single statements, in SQL that both systems accept."""

from collections.abc import Callable
from random import Random

from benchmarks.clients import Client
from benchmarks.data import Row

# Runs one transaction's statements. The last argument is the client number.
Workload = Callable[[Client, Random, int], None]
# Returns a statement and its parameters. The last argument is the client number.
Single = Callable[[Random, int], tuple[str, Row]]

BRANCHES = 8
ACCOUNTS = 20_000
SHOPS = 8
PRODUCTS = 500
LINES = 10
_TABLES = """
branch (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL)
teller (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL)
account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, filler TEXT)
history (teller INTEGER, branch INTEGER, account INTEGER, delta INTEGER, moment TIMESTAMP)
product (id INTEGER PRIMARY KEY, price INTEGER NOT NULL)
till (shop INTEGER, id INTEGER, next_bill INTEGER NOT NULL, PRIMARY KEY (shop, id))
shelf (shop INTEGER, product INTEGER REFERENCES product, sold INTEGER NOT NULL, PRIMARY KEY (shop, product))
bill (shop INTEGER, till INTEGER, id INTEGER, PRIMARY KEY (shop, till, id),\
 FOREIGN KEY (shop, till) REFERENCES till)
line (shop INTEGER, till INTEGER, bill INTEGER, id INTEGER, product INTEGER, amount INTEGER, price INTEGER,\
 PRIMARY KEY (shop, till, bill, id), FOREIGN KEY (shop, till, bill) REFERENCES bill)
event (id {serial} PRIMARY KEY, client INTEGER, body TEXT)
"""
_EQUAL = [
    [
        "sum(delta) FROM history",
        *(f"sum(balance) FROM {t}" for t in ("branch", "teller", "account")),
    ],
    ["sum(next_bill) FROM till", "count(*) FROM bill", f"count(*) / {LINES} FROM line"],
    ["sum(sold) FROM shelf", "sum(amount) FROM line"],
]


def load(client: Client, serial: str) -> None:
    """Create and populate the tables. `serial` is the SQL type for an auto-generated key."""
    for table in _TABLES.format(serial=serial).strip().splitlines():
        client.execute(f"CREATE TABLE {table}")
    for table, count, cells in [
        ("branch", BRANCHES, "i, 0"),
        ("teller", BRANCHES * 10, "i, 0"),
        ("account", ACCOUNTS, f"i, 0, '{'x' * 84}'"),
        ("product", PRODUCTS, "i, 100 + i"),
        ("till", SHOPS * 10, "i / 10, i - i / 10 * 10, 0"),
        ("shelf", SHOPS * PRODUCTS, f"i / {PRODUCTS}, i - i / {PRODUCTS} * {PRODUCTS}, 0"),
    ]:
        numbers = (
            f"WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {count - 1})"
        )
        client.execute(f"INSERT INTO {table} {numbers} SELECT {cells} FROM n")


def is_consistent(client: Client, inserts: int) -> bool:
    """Check the totals for lost updates, and the `event` table for exactly `inserts` rows."""
    return client.query("SELECT count(*) FROM event") == [(inserts,)] and all(
        len({client.query(f"SELECT {total}")[0][0] or 0 for total in group}) == 1
        for group in _EQUAL
    )


def insert(dice: Random, number: int) -> tuple[str, Row]:
    """Return a single-row INSERT with an auto-generated key."""
    return "INSERT INTO event (client, body) VALUES (?, ?)", (number, "something has happened")


def point_read(dice: Random, number: int) -> tuple[str, Row]:
    """Return a query for one row by its key."""
    return "SELECT id, balance, filler FROM account WHERE id = ?", (dice.randrange(ACCOUNTS),)


def tpcb(client: Client, dice: Random, number: int) -> None:
    """Run the five TPC-B statements. Concurrent clients contend for the `branch` rows."""
    account, teller, branch = map(dice.randrange, (ACCOUNTS, BRANCHES * 10, BRANCHES))
    delta = dice.randint(-5000, 5000)
    client.execute("UPDATE account SET balance = balance + ? WHERE id = ?", (delta, account))
    client.query("SELECT balance FROM account WHERE id = ?", (account,))
    client.execute("UPDATE teller SET balance = balance + ? WHERE id = ?", (delta, teller))
    client.execute("UPDATE branch SET balance = balance + ? WHERE id = ?", (delta, branch))
    client.execute(
        "INSERT INTO history VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP)",
        (teller, branch, account, delta),
    )


def order_entry(client: Client, dice: Random, shop: int) -> None:
    """Enter an order in 43 statements. Each client has its own shop, so writes never overlap."""
    till = dice.randrange(10)
    [(bill,)] = client.query("SELECT next_bill FROM till WHERE shop = ? AND id = ?", (shop, till))
    client.execute(
        "UPDATE till SET next_bill = ? WHERE shop = ? AND id = ?", (bill + 1, shop, till)
    )
    client.execute("INSERT INTO bill VALUES (?, ?, ?)", (shop, till, bill))
    for line, product in enumerate(dice.sample(range(PRODUCTS), LINES)):
        amount = dice.randint(1, 9)
        [(price,)] = client.query("SELECT price FROM product WHERE id = ?", (product,))
        [(sold,)] = client.query(
            "SELECT sold FROM shelf WHERE shop = ? AND product = ?", (shop, product)
        )
        client.execute(
            "UPDATE shelf SET sold = ? WHERE shop = ? AND product = ?",
            (sold + amount, shop, product),
        )
        client.execute(
            "INSERT INTO line VALUES (?, ?, ?, ?, ?, ?, ?)",
            (shop, till, bill, line, product, amount, price),
        )
