"""No way of beginning a transaction releases the lock of an earlier FOR UPDATE."""

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from tests.support.clients import Connect, query

READ = "SELECT balance FROM account WHERE name = 'ann'"
LOCK = f"{READ} FOR UPDATE"
PAY = "UPDATE account SET balance = balance + 1"
each_level = pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED", "DEFERRED"])


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE account (name TEXT PRIMARY KEY, balance INTEGER CHECK (balance >= 0));
        INSERT INTO account VALUES ('ann', 0);
    """


def assert_locked(connect: Connect) -> None:
    with pytest.raises(OperationalError, match="locked"):
        connect(lock_timeout=0).execute(LOCK)


@each_level
@pytest.mark.parametrize(
    "lock", [LOCK, f"{LOCK} NOWAIT", f"{LOCK} SKIP LOCKED", f"WITH one AS (SELECT 1) {LOCK}"]
)
def test_begin_is_refused(connect: Connect, other: Connection, level: str, lock: str) -> None:
    client = connect(isolation_level=level)
    assert query(client, lock) == [(0,)]
    assert client.in_transaction

    for begin in ("BEGIN", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"):
        with pytest.raises(OperationalError, match="within a transaction"):
            client.execute(begin)
    assert_locked(connect)

    client.execute(PAY)
    client.commit()
    assert query(other, READ) == [(1,)]


def test_begin_is_refused_after_locking_a_missing_row(client: Connection) -> None:
    assert query(client, "SELECT * FROM account WHERE name = 'bob' FOR UPDATE") == []
    with pytest.raises(OperationalError, match="within a transaction"):
        client.execute("BEGIN")


@each_level
@pytest.mark.parametrize("column", ["balance", "twice(balance)"])
def test_savepoint_and_block_keep_the_lock(connect: Connect, level: str, column: str) -> None:
    client = connect(isolation_level=level)
    client.create_function("twice", 1, lambda value: 2 * value)
    client.execute(LOCK.replace("balance", column))

    for sql in ("SAVEPOINT s", PAY, "ROLLBACK TO s", "RELEASE s"):
        client.execute(sql)
        assert_locked(connect)

    with client.transaction():
        assert_locked(connect)


def test_begin_may_follow_an_empty_claim(client: Connection) -> None:
    assert query(client, "SELECT * FROM account WHERE balance > 0 FOR UPDATE SKIP LOCKED") == []
    client.execute("BEGIN")
    assert client.in_transaction


def test_begin_may_follow_the_drivers_own_lock(client: Connection, other: Connection) -> None:
    client.execute(READ)
    client.execute(PAY)
    other.execute(PAY)
    with pytest.raises(SerializationError):
        client.commit()

    client.execute(READ)
    assert client._session.database.locks.tickets()

    client.execute("BEGIN")
    client.execute(PAY)
    client.commit()
    assert query(other, READ) == [(2,)]
