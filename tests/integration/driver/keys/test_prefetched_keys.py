"""Beside other clients, the first INSERT reserves the keys of the whole transaction."""

import pytest

from pyrqlite import Connection
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import count_requests
from tests.support.replica_sites import without_polls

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
def rival(request: pytest.FixtureRequest, connect: Connect, client: Connection) -> Connection:
    """A client that shares no state with `client`, and has taken turns with it."""
    connection = connect(process=1)
    client.executescript(f"""
        CREATE TABLE sale (id INTEGER PRIMARY KEY {request.param}, total);
        CREATE TABLE line (id INTEGER PRIMARY KEY {request.param}, sale REFERENCES sale);
    """)
    client.lock("creates the lock table")
    client.commit()
    for seller in [client, connection] * 3:
        sell(seller)
    return connection


def test_one_reservation_and_no_gaps(client: Connection, rival: Connection) -> None:
    last = sell(rival)[-1]
    sent = count_requests(client)
    assert sell(client) == [last + 1, last + 2, last + 3]
    assert without_polls(sent) == [RESERVE, COMMIT]


def test_small_sale_does_not_slow_down_the_next(client: Connection) -> None:
    sell(client, 1)
    sent = count_requests(client)
    sell(client, 3)
    assert without_polls(sent) == [RESERVE, COMMIT]


def test_prediction_shrinks_to_what_is_used(client: Connection, rival: Connection) -> None:
    sell(client, 5)
    keys = [key for seller in [client, rival] * 20 for key in sell(seller, 1)][-4:]
    assert keys == list(range(keys[0], keys[0] + 4))


def test_wrong_predictions_keep_keys_in_order(client: Connection, rival: Connection) -> None:
    keys = [key for n in (1, 5, 0, 40, 2) for seller in (client, rival) for key in sell(seller, n)]
    assert query(client, "SELECT id FROM line WHERE id >= ?", keys[0]) == [(key,) for key in keys]


def test_unfinished_transaction_predicts_nothing(client: Connection, connect: Connect) -> None:
    connect().execute(SALE)
    sent = count_requests(client)
    sell(client)
    assert without_polls(sent) == [RESERVE, COMMIT]


@nodes_only  # with a replica, one reservation takes fewer round trips than two checks
def test_client_that_is_left_alone_returns_to_ranges(client: Connection) -> None:
    for _ in range(45):
        sell(client)
    sent = count_requests(client)
    for _ in range(8):
        sell(client)
    assert sent.paths.count(RESERVE) <= 2


@pytest.mark.parametrize("step", ["lock", "read", "read committed", "subquery"])
def test_key_exceeds_those_seen_after_the_prefetch(
    step: str, client: Connection, rival: Connection, connect: Connect
) -> None:
    seller = connect(isolation_level="READ COMMITTED") if step == "read committed" else client
    sale = seller.execute(SALE).lastrowid
    last = sell(rival)[-1]
    if step == "lock":
        seller.lock("lines")
    elif step == "subquery":
        seller.execute("INSERT INTO sale (total) VALUES ((SELECT max(id) FROM line))")
    else:
        assert query(seller, "SELECT max(id) FROM line") == [(last,)]
    assert seller.execute(LINE, [sale]).lastrowid == last + 1
    seller.commit()


def test_key_exceeds_an_explicit_key(client: Connection) -> None:
    client.execute("INSERT INTO line VALUES (500, ?)", [client.execute(SALE).lastrowid])
    assert sell(client, 1) == [501]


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
    ddl: str, is_known: bool, client: Connection, rival: Connection
) -> None:
    seller = client if is_known else rival
    seller.executescript(ddl)
    seller.commit()
    sell(client, 0)
    assert query(rival, "SELECT count(*) FROM sale") == [(7,)]
