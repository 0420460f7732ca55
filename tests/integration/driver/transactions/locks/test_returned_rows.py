"""FOR UPDATE locks the rows that it returns, however the query finds them."""

import sqlite3
from contextlib import closing
from itertools import count

import pytest

from pyrqlite import Connection, OperationalError
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transaction.statements import locking_read
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.with_replica import nodes_only, replica_is_quick
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.waiting import Clock

has_replica = replica_is_quick
io_mode = sync_only
SHOP = """
    CREATE TABLE customer (id CHAR(32) PRIMARY KEY, name TEXT);
    CREATE TABLE invoice (
        year INT, number INT, reference TEXT UNIQUE, customer CHAR(32) REFERENCES customer,
        total INT CHECK (total >= 0), PRIMARY KEY (year, number)
    );
    CREATE INDEX invoice_customer ON invoice (customer);
    CREATE VIEW small AS SELECT * FROM invoice WHERE total < 15;
    INSERT INTO customer VALUES ('0a', 'Ann'), ('0b', 'Bob');
    INSERT INTO invoice VALUES (2025, 1, 'A', '0a', 10), (2025, 2, 'B', '0b', 20), (2025, 3, 'C', NULL, 30);
"""
BY_KEY = "SELECT total FROM invoice WHERE year = 2025 AND number = 1 FOR UPDATE"
BY_REFERENCE = "SELECT total FROM invoice WHERE reference = 'A' FOR UPDATE"
CHEAPEST = "SELECT total FROM invoice ORDER BY total LIMIT 1 FOR UPDATE"
JOINED = (
    "SELECT total FROM invoice JOIN customer c ON c.id = customer WHERE reference = 'A' FOR UPDATE"
)
SECOND = "SELECT total FROM invoice WHERE reference = 'B' FOR UPDATE"
FORMS = [
    BY_REFERENCE,
    BY_KEY,
    CHEAPEST,
    JOINED,
    "SELECT total FROM invoice WHERE year = '2025' AND number = '1' FOR UPDATE",
    "SELECT total FROM invoice WHERE customer = '0a' FOR UPDATE",
    "SELECT total FROM small FOR UPDATE",
    "SELECT total FROM customer c JOIN small ON c.id = customer FOR UPDATE",
    "SELECT total FROM customer JOIN (SELECT * FROM small) ON id = customer FOR UPDATE",
    "SELECT total FROM invoice JOIN json_each('[1]') ON number = value FOR UPDATE",
]


@pytest.fixture(autouse=True)
def shop(other: Connection, fake_clock: FakeClock) -> None:
    other.executescript(SHOP)


@pytest.fixture
def impatient_connection(connect: Connect) -> Connection:
    return connect(lock_timeout=0)


def is_locked(connection: Connection, sql: str) -> bool:
    try:
        query(connection, sql)
    except OperationalError as error:
        if "database is locked" not in str(error):
            raise
        return True
    finally:
        connection.rollback()
    return False


@pytest.mark.parametrize("first", FORMS)
def test_no_two_queries_get_the_same_row(
    first: str, client: Connection, impatient_connection: Connection
) -> None:
    assert query(client, first) == [(10,)]
    for second in (*FORMS, f"{CHEAPEST} NOWAIT"):
        assert is_locked(impatient_connection, second), second
    assert is_locked(impatient_connection, SECOND) == ("small" in first)


def test_a_join_locks_all_tables_unless_of_names_some(
    client: Connection, impatient_connection: Connection
) -> None:
    ann = "SELECT * FROM customer WHERE name = 'Ann' FOR UPDATE"
    query(client, f"{JOINED} OF invoice")
    assert not is_locked(impatient_connection, ann)
    query(client, JOINED)
    assert is_locked(impatient_connection, ann)
    assert not is_locked(impatient_connection, ann.replace("Ann", "Bob"))


def test_results_and_column_names_match_sqlite(client: Connection) -> None:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SHOP)
        for sql in (
            "SELECT * FROM invoice LEFT JOIN customer c ON c.id = customer ORDER BY 2 DESC",
            "SELECT total + 1, reference AS r\nFROM invoice ORDER BY r LIMIT 1 OFFSET 1",
            "SELECT a.number, b.number FROM invoice a, invoice b WHERE a.total = b.total + 20",
            "SELECT name, value FROM customer, json_each('[1, 2]') ORDER BY 1, 2",
            "SELECT reference FROM invoice WHERE total > 99",
        ):
            found, expected = client.execute(f"{sql} FOR UPDATE"), oracle.execute(sql)
            assert [c[0] for c in found.description or ()] == [c[0] for c in expected.description]
            assert found.fetchall() == expected.fetchall()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("has_written", [False, True])
def test_a_discarded_result_is_neither_locked_nor_validated(
    level: str,
    has_written: bool,
    client: Connection,
    connect: Connect,
    impatient_connection: Connection,
    clock: Clock,
) -> None:
    waiter = connect(isolation_level=level)
    if has_written:
        waiter.execute("INSERT INTO invoice VALUES (2026, 1, 'D', NULL, 40)")
    query(client, BY_KEY)
    client.execute("UPDATE invoice SET total = 50 WHERE reference = 'A'")
    clock.each_round = client.commit
    assert query(waiter, CHEAPEST) == [(20,)]
    assert (is_locked(impatient_connection, BY_KEY), is_locked(impatient_connection, SECOND)) == (
        False,
        True,
    )
    waiter.execute("DELETE FROM invoice WHERE reference = 'B'")
    waiter.commit()


def test_a_missing_row_is_locked_by_its_condition(
    client: Connection, impatient_connection: Connection
) -> None:
    missing = BY_REFERENCE.replace("'A'", "'Z'")
    assert query(client, missing) == []
    assert is_locked(impatient_connection, missing)


def test_a_timeout_releases_the_condition(
    client: Connection, impatient_connection: Connection, other: Connection
) -> None:
    query(client, BY_KEY)
    with pytest.raises(OperationalError, match="database is locked"):
        query(impatient_connection, CHEAPEST)
    assert query(other, f"SELECT count(DISTINCT ticket) FROM {QUEUE}") == [(1,)]


def test_a_result_that_keeps_changing_locks_the_table(
    client: Connection, impatient_connection: Connection, connect: Connect
) -> None:
    other, years = connect(autocommit=True, process=1), count(2026)

    def renumber(_: Request) -> None:
        other.execute("UPDATE invoice SET year = ? WHERE reference = 'A'", (next(years),))

    count_requests(client).before = renumber
    assert query(client, BY_REFERENCE) == [(10,)]
    assert is_locked(impatient_connection, SECOND)


def test_too_many_rows_lock_the_table_even_after_a_row_lock(
    client: Connection, impatient_connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locking_read, "MAX_KEY_VALUES", 2)
    query(client, BY_KEY)
    query(client, "SELECT * FROM invoice WHERE total != 20 FOR UPDATE")
    assert is_locked(impatient_connection, SECOND)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM invoice FOR UPDATE",
        "WITH open AS (SELECT * FROM invoice FOR UPDATE) SELECT count(*) FROM open",
        "SELECT (SELECT count(*) FROM invoice FOR UPDATE OF invoice)",
    ],
)
def test_rows_without_keys_are_not_shared(
    sql: str, client: Connection, impatient_connection: Connection
) -> None:
    query(client, BY_KEY)
    query(impatient_connection, SECOND)
    with pytest.raises(OperationalError, match="database is locked"):
        query(impatient_connection, sql)

    client.rollback()
    impatient_connection.rollback()
    assert query(impatient_connection, sql) == [(3,)]


@nodes_only  # counts requests
def test_reads_and_raft_entries(client: Connection) -> None:
    sent = count_requests(client)
    for sql, reads, entries in (BY_KEY, 1, 1), (BY_REFERENCE, 2, 1), (CHEAPEST, 2, 2):
        for _ in range(2):
            client.rollback()
            sent.requests.clear()
            query(client, sql)
        assert (sent.paths.count("/db/query"), len(sent.paths)) == (reads, reads + entries)


def test_commit_does_not_send_back_too_many_rows(
    client: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locking_read, "MAX_KEY_VALUES", 1)
    assert len(query(client, "SELECT name FROM customer FOR UPDATE")) == 2
    client.execute("DELETE FROM invoice WHERE reference = 'C'")

    sent = count_requests(client)
    client.commit()
    bodies = [request.body or b"" for request in sent.requests]
    assert not any(b"Bob" in body or b"426F62" in body.upper() for body in bodies)
