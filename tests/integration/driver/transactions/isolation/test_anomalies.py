"""Textbook anomalies occur only when commit validation is disabled."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from pyrqlite import Connection, SerializationError
from tests.integration.driver.with_replica import replica_is_quick
from tests.support.clients import Connect, query
from tests.support.io_modes import asyncio_is_slow
from tests.support.limits import without_validation

pytestmark = pytest.mark.main

has_replica = replica_is_quick
io_mode = asyncio_is_slow


@pytest.fixture(params=["validated", "unvalidated"])
def validation_enabled(request: pytest.FixtureRequest) -> Iterator[bool]:
    """Run the test with and without commit validation."""
    with ExitStack() as stack:
        if request.param == "unvalidated":
            stack.enter_context(without_validation())
        yield request.param == "validated"


@pytest.fixture
def third_connection(connect: Connect) -> Connection:
    return connect()


@pytest.fixture(autouse=True)
def accounts(other: Connection) -> None:
    other.execute("INSERT INTO t VALUES (1, 50, 'x'), (2, 50, 'y')")
    other.execute("INSERT INTO u VALUES (1, 'a', 1)")


def commits(connection: Connection) -> bool:
    """Commit, and return whether it succeeded."""
    try:
        connection.commit()
    except SerializationError:
        connection.rollback()
        return False
    return True


def balance(connection: Connection, number: int) -> int:
    return query(connection, "SELECT a FROM t WHERE id = ?", number)[0][0]


def pay(connection: Connection, number: int, amount: int) -> None:
    connection.execute("UPDATE t SET a = ? WHERE id = ?", (amount, number))


def test_dirty_read(client: Connection, other: Connection, validation_enabled: bool) -> None:
    """Uncommitted writes are invisible even without validation, because only the commit applies them."""
    pay(client, 1, 0)
    assert balance(other, 1) == 50
    client.rollback()
    assert balance(other, 1) == 50


def test_lost_update(
    client: Connection, third_connection: Connection, other: Connection, validation_enabled: bool
) -> None:
    seen, seen_too = balance(client, 1), balance(third_connection, 1)
    pay(client, 1, seen + 10)
    pay(third_connection, 1, seen_too + 7)
    assert (commits(client), commits(third_connection)) == (True, not validation_enabled)
    assert balance(other, 1) == (60 if validation_enabled else 57)


def total_of_rows(connection: Connection) -> int:
    return sum(row[0] for row in query(connection, "SELECT a FROM t"))


def total_of_sum(connection: Connection) -> int:
    return int(query(connection, "SELECT total(a) FROM t")[0][0])


@pytest.mark.parametrize("total", [total_of_rows, total_of_sum])
def test_write_skew(
    total: Callable[[Connection], int],
    client: Connection,
    third_connection: Connection,
    other: Connection,
    validation_enabled: bool,
) -> None:
    """Each transaction withdraws 70 from its own account if the combined balance covers it."""
    for number, connection in ((1, client), (2, third_connection)):
        assert total(connection) >= 70
        pay(connection, number, balance(connection, number) - 70)
    assert (commits(client), commits(third_connection)) == (True, not validation_enabled)
    assert total_of_sum(other) == (30 if validation_enabled else -40)


@pytest.mark.parametrize(
    "sql", ["SELECT id FROM t WHERE a > 40", "SELECT max(id) FROM t WHERE a > 40"]
)
def test_phantom(sql: str, client: Connection, other: Connection, validation_enabled: bool) -> None:
    seen = query(client, sql)
    other.execute("INSERT INTO t VALUES (3, 60, 'z')")
    client.execute("INSERT INTO plain VALUES ('seen', ?)", (str(seen),))
    assert commits(client) is not validation_enabled
    assert bool(query(other, "SELECT * FROM plain")) is not validation_enabled


@pytest.mark.parametrize(
    "sql", ["SELECT a FROM t WHERE id = ?", "SELECT a + 0 FROM t WHERE id = ?"]
)
def test_read_only_anomaly(
    sql: str,
    client: Connection,
    third_connection: Connection,
    connect: Connect,
    validation_enabled: bool,
) -> None:
    """The anomaly described by Fekete, O'Neil and O'Neil (2004).

    A deposit adds 20 to savings. A withdrawal that missed the deposit pays a fee. A reader sees
    the deposit but not the fee, which implies the order deposit, reader, withdrawal. That order
    contradicts what the withdrawal read.
    """

    def look(connection: Connection) -> list[Any]:
        return [query(connection, sql, number)[0][0] for number in (1, 2)]

    withdrawal, deposit, reader = client, third_connection, connect()
    assert look(withdrawal) == [50, 50]
    pay(deposit, 2, balance(deposit, 2) + 20)
    assert commits(deposit)
    assert look(reader) == [50, 70]
    assert commits(reader)
    pay(withdrawal, 1, -61)
    assert commits(withdrawal) is not validation_enabled


@pytest.mark.parametrize(
    "sql", ["SELECT a FROM t WHERE id = ?", "SELECT a + 0 FROM t WHERE id = ?"]
)
def test_read_skew_in_read_only_transaction(
    sql: str, client: Connection, other: Connection, validation_enabled: bool
) -> None:
    """A read-only transaction that has seen two different states fails at commit."""
    first = query(client, sql, 1)[0][0]
    other.execute("UPDATE t SET a = a + CASE id WHEN 1 THEN -10 ELSE 10 END")
    second = query(client, sql, 2)[0][0]
    assert first + second == 110
    assert commits(client) is not validation_enabled


@pytest.mark.parametrize("condition", ["a >= 50", "a + 0 >= 50"], ids=["column", "expression"])
@pytest.mark.usefixtures("validation_enabled")  # the commit checks the count either way
def test_changed_row_count(condition: str, client: Connection, other: Connection) -> None:
    paid = client.execute(f"UPDATE t SET b = 'paid' WHERE {condition}").rowcount
    client.execute("INSERT INTO plain VALUES ('paid', ?)", (paid,))
    pay(other, 2, 0)
    assert not commits(client)
    assert query(other, "SELECT y FROM plain WHERE x = 'paid'") == []


@pytest.mark.parametrize("returning", ["", " RETURNING id"])
@pytest.mark.parametrize("values", ["('new')", "('new'), ('newer')"])
def test_stolen_rowid(values: str, returning: str, client: Connection, other: Connection) -> None:
    cursor = client.execute(f"INSERT INTO u(name) VALUES {values}{returning}")
    number = cursor.fetchall()[0][0] if returning else cursor.lastrowid
    client.execute("INSERT INTO plain VALUES ('order', ?)", (number,))
    other.execute("INSERT INTO u(name) VALUES ('honest')")
    other.execute("INSERT INTO u(id, name) VALUES (?, 'thief')", (number,))
    assert not commits(client)
    assert query(other, "SELECT * FROM plain") == []


@pytest.mark.parametrize("item", ["n", "n + 0"], ids=["column", "expression"])
def test_changed_returning_value(
    item: str,
    client: Connection,
    third_connection: Connection,
    other: Connection,
    validation_enabled: bool,
) -> None:
    sql = f"UPDATE u SET n = n + 1 WHERE id = 1 RETURNING {item}"
    tickets = [query(connection, sql)[0][0] for connection in (client, third_connection)]
    for connection, ticket in zip((client, third_connection), tickets, strict=True):
        connection.execute("INSERT INTO plain VALUES ('ticket', ?)", (ticket,))
    assert (commits(client), commits(third_connection)) == (True, not validation_enabled)
    drawn = [row[0] for row in query(other, "SELECT y FROM plain ORDER BY y")]
    assert drawn == ([2] if validation_enabled else [2, 2])


def write_before_commit(client: Connection, other: Connection, change: str) -> None:
    """Make another client write just before the commit request."""
    from tests.support.meter import count_requests

    recorder = count_requests(client)

    def interfere(request: Any) -> None:
        if request.target.startswith("/db/execute"):
            recorder.before = lambda request: None
            other.execute(change)

    recorder.before = interfere


@pytest.mark.parametrize(
    ("sql", "change"),
    [
        ("SELECT total(a) FROM t", "UPDATE t SET a = 0 WHERE id = 1"),
        ("SELECT a FROM t", "UPDATE t SET a = 0 WHERE id = 1"),
        ("SELECT max(a) FROM t", "INSERT INTO t VALUES (9, 51, 'z')"),
        ("SELECT b, a FROM t ORDER BY b DESC LIMIT 1", "INSERT INTO t VALUES (9, 50, 'z')"),
        ("SELECT 1 FROM t LIMIT 1", "DELETE FROM t"),
    ],
)
def test_change_just_before_commit_is_detected(
    client: Connection, other: Connection, sql: str, change: str
) -> None:
    query(client, sql)
    client.execute("INSERT INTO plain VALUES ('done', 1)")
    write_before_commit(client, other, change)
    assert not commits(client)


@pytest.mark.parametrize(
    ("look", "change", "write"),
    [
        ("SELECT name FROM u WHERE id = 9", "INSERT INTO u VALUES (9, 'b', 1)",
         "INSERT INTO u VALUES (9, 'c', 1)"),
        ("SELECT a FROM t WHERE id = 1", "DELETE FROM t WHERE id = 1", "UPDATE t SET a = 5 WHERE id = 1"),
        ("SELECT a FROM t WHERE id = 1", "DELETE FROM t WHERE id = 1", "DELETE FROM t WHERE id = 1"),
    ],
)  # fmt: skip
def test_write_that_contradicts_what_was_seen(
    look: str, change: str, write: str, client: Connection, other: Connection
) -> None:
    """An application that has checked first gets a conflict, not an IntegrityError or a missing row."""
    query(client, look)
    other.execute(change)

    def write_and_commit() -> None:
        client.execute(write)  # sends a request only if the result is uncertain
        client.commit()

    with pytest.raises(SerializationError, match="run the transaction again"):
        write_and_commit()
    client.rollback()


def test_one_of_many_writes_that_contradicts_what_was_seen(
    client: Connection, other: Connection
) -> None:
    query(client, "SELECT a FROM t ORDER BY id")
    other.execute("DELETE FROM t WHERE id = 1")
    with pytest.raises(SerializationError, match="run the transaction again"):
        client.executemany("DELETE FROM t WHERE id = ?", [(1,), (2,)])


@pytest.mark.parametrize("reads_both", [False, True])
def test_query_does_not_mix_snapshots(
    client: Connection, other: Connection, reads_both: bool
) -> None:
    other.execute("UPDATE t SET a = 100")
    query(client, "SELECT b FROM t WHERE id = 1")
    other.execute("UPDATE t SET a = a + iif(id = 1, -5, 5)")
    if reads_both:
        query(client, "SELECT b FROM t WHERE id = 2")
    client.execute("UPDATE t SET b = 'x' WHERE id = 2")
    assert query(client, "SELECT sum(a) FROM t WHERE id IN (1, 2)") == [(200,)]
    client.commit()
