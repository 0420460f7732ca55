"""Transactions on disjoint rows do not conflict, whatever the type of primary key."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite.types import Value
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests

io_mode = asyncio_is_slow
TABLES = """
CREATE TABLE till (shop INT, id UUID, next_sale INT, PRIMARY KEY (shop, id));
CREATE TABLE sale (
    shop INT, till UUID, id INT, total INT, PRIMARY KEY (shop, till, id), FOREIGN KEY (shop, till) REFERENCES till
);
"""
TOTAL = "SELECT sum(total) FROM sale WHERE shop = 1 AND till = ?"


def order(connection: Connection, till: Value) -> None:
    [(sale,)] = query(connection, "SELECT next_sale FROM till WHERE shop = 1 AND id = ?", till)
    connection.execute("UPDATE till SET next_sale = ? WHERE shop = 1 AND id = ?", (sale + 1, till))
    connection.execute("INSERT INTO sale VALUES (1, ?, ?, 5)", (till, sale))
    assert query(connection, TOTAL, till) == [(5 * sale,)]


@pytest.mark.parametrize("tills", [(1, 2), ("12e4-a", "12e4-b"), (b"\xff\0", b"\xff\1")], ids=repr)
def test_only_overlapping_orders_conflict(
    client: Connection,
    other: Connection,
    connect: Connect,
    tills: tuple[Value, Value],
    fake_clock: FakeClock,  # commits rely on versions alone
) -> None:
    other.executescript(TABLES)
    other.executemany("INSERT INTO till VALUES (1, ?, 1)", zip(tills))
    two = connect()
    order(client, tills[0])
    order(two, tills[1])
    two.commit()
    sent = count_requests(client)
    client.commit()
    assert sent.paths.count("/db/execute") == 1

    query(client, TOTAL, tills[0])
    order(client, tills[1])
    other.execute("UPDATE sale SET total = 6 WHERE shop = 1 AND till = ? AND id = 1", tills[:1])
    with pytest.raises(SerializationError):
        client.commit()
