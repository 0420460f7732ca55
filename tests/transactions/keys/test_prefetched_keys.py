"""Beside other clients, the first INSERT reserves the keys of the whole transaction."""

from __future__ import annotations

import pytest

from pyrqlite import Connection
from tests.replica.sites import without_polls
from tests.support.io_modes import asyncio_is_slow
from tests.transactions.clients import Connect, counting, query
from tests.transactions.with_replica import nodes_only

io_mode = asyncio_is_slow
SALE = "INSERT INTO sale (total) VALUES (10)"
LINE = "INSERT INTO line (sale) VALUES (?)"
RESERVE, COMMIT = "/db/request", "/db/execute"


def sell(connection: Connection, lines: int = 3) -> list[int]:
    """Commit a sale, and return the keys of its lines."""
    sale = connection.execute(SALE).lastrowid
    keys = [connection.execute(LINE, [sale]).lastrowid or 0 for _ in range(lines)]
    connection.commit()
    return keys


@pytest.fixture(params=["", "AUTOINCREMENT"], autouse=True)
def rival(request: pytest.FixtureRequest, connect: Connect, one: Connection) -> Connection:
    """A client that shares no state with `one`, and has taken turns with it."""
    connection = connect(connect_timeout=101)
    one.executescript(f"""
        CREATE TABLE sale (id INTEGER PRIMARY KEY {request.param}, total);
        CREATE TABLE line (id INTEGER PRIMARY KEY {request.param}, sale REFERENCES sale);
    """)
    one.lock("creates the lock table")
    one.commit()
    for client in [one, connection] * 3:
        sell(client)
    return connection


def test_one_reservation_and_no_gaps(one: Connection, rival: Connection) -> None:
    last = sell(rival)[-1]
    sent = counting(one)
    assert sell(one) == [last + 1, last + 2, last + 3]
    assert without_polls(sent) == [RESERVE, COMMIT]


def test_small_sale_does_not_slow_down_the_next(one: Connection) -> None:
    sell(one, 1)
    sent = counting(one)
    sell(one, 3)
    assert without_polls(sent) == [RESERVE, COMMIT]


def test_prediction_shrinks_to_what_is_used(one: Connection, rival: Connection) -> None:
    sell(one, 5)
    keys = [key for client in [one, rival] * 20 for key in sell(client, 1)][-4:]
    assert keys == list(range(keys[0], keys[0] + 4))


def test_wrong_predictions_keep_keys_in_order(one: Connection, rival: Connection) -> None:
    keys = [key for n in (1, 5, 0, 40, 2) for client in (one, rival) for key in sell(client, n)]
    assert query(one, "SELECT id FROM line WHERE id >= ?", keys[0]) == [(key,) for key in keys]


def test_unfinished_transaction_predicts_nothing(one: Connection, connect: Connect) -> None:
    connect().execute(SALE)
    sent = counting(one)
    sell(one)
    assert without_polls(sent) == [RESERVE, COMMIT]


@nodes_only  # with a replica, one reservation takes fewer round trips than two checks
def test_client_that_is_left_alone_returns_to_ranges(one: Connection) -> None:
    for _ in range(45):
        sell(one)
    sent = counting(one)
    for _ in range(8):
        sell(one)
    assert sent.paths.count(RESERVE) <= 2


@pytest.mark.parametrize("step", ["lock", "read", "read committed", "subquery"])
def test_key_exceeds_those_seen_after_the_prefetch(
    step: str, one: Connection, rival: Connection, connect: Connect
) -> None:
    client = connect(isolation_level="READ COMMITTED") if step == "read committed" else one
    sale = client.execute(SALE).lastrowid
    last = sell(rival)[-1]
    if step == "lock":
        client.lock("lines")
    elif step == "subquery":
        client.execute("INSERT INTO sale (total) VALUES ((SELECT max(id) FROM line))")
    else:
        assert query(client, "SELECT max(id) FROM line") == [(last,)]
    assert client.execute(LINE, [sale]).lastrowid == last + 1
    client.commit()


def test_key_exceeds_an_explicit_key(one: Connection) -> None:
    one.execute("INSERT INTO line VALUES (500, ?)", [one.execute(SALE).lastrowid])
    assert sell(one, 1) == [501]


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    "ddl",
    [
        "DROP TABLE line",
        "ALTER TABLE line RENAME id TO number",
        "DROP TABLE line; CREATE TABLE line (code TEXT PRIMARY KEY) WITHOUT ROWID",
    ],
)
def test_predicted_table_has_changed(
    ddl: str, is_known: bool, one: Connection, rival: Connection
) -> None:
    client = one if is_known else rival
    client.executescript(ddl)
    client.commit()
    sell(one, 0)
    assert query(rival, "SELECT count(*) FROM sale") == [(7,)]
