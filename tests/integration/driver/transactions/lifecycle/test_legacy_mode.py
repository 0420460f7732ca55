"""`sqlite3`-style transactions begin at the first write, and writers wait for each other."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, OperationalError
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL
from tests.support.clients import Connect, write_by_queue
from tests.support.io_modes import asyncio_is_slow
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer
from tests.support.waiting import Clock, keep

io_mode = asyncio_is_slow

LEVELS = ["", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"]


@pytest.fixture
def client(connect: Connect) -> Connection:
    """A connection in the default transaction mode of `sqlite3`."""
    return connect(isolation_level="")


def count(connection: Connection) -> int:
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


@pytest.mark.parametrize("level", LEVELS)
def test_a_transaction_begins_with_the_first_write(
    level: str, connect: Connect, other: Connection
) -> None:
    one = connect(isolation_level=level.lower())
    assert (one.isolation_level, one.autocommit) == (level, LEGACY_TRANSACTION_CONTROL)
    assert count(one) == 0
    one.execute("CREATE TABLE made (a)")
    assert not one.in_transaction
    one.execute("INSERT INTO t(id) VALUES (1)")
    assert one.in_transaction
    assert (count(one), count(other)) == (1, 0)
    one.rollback()
    assert (count(one), count(other)) == (0, 0)
    one.executemany("INSERT INTO t(id) VALUES (?)", [(1,), (2,)])
    one.commit()
    assert (one.in_transaction, count(other)) == (False, 2)


def test_none_is_autocommit(connect: Connect, other: Connection) -> None:
    one = connect(isolation_level=None)
    assert (one.isolation_level, one.autocommit) == (None, LEGACY_TRANSACTION_CONTROL)
    one.execute("INSERT INTO t(id) VALUES (1)")
    assert (one.in_transaction, count(other)) == (False, 1)
    one.execute("BEGIN")
    one.execute("INSERT INTO t(id) VALUES (2)")
    assert (one.in_transaction, count(other)) == (True, 1)
    one.commit()
    assert count(other) == 2


def test_the_mode_can_be_set_later(connect: Connect) -> None:
    one = connect()
    one.isolation_level = "IMMEDIATE"
    assert (one.isolation_level, one.autocommit) == ("IMMEDIATE", LEGACY_TRANSACTION_CONTROL)
    one.autocommit = True
    one.execute("INSERT INTO t(id) VALUES (1)")
    assert (one.isolation_level, one.in_transaction) == ("AUTOCOMMIT", False)
    one.autocommit = False
    assert count(one) == 1
    assert (one.isolation_level, one.in_transaction) == ("SERIALIZABLE", True)
    one.rollback()
    one.autocommit = LEGACY_TRANSACTION_CONTROL
    assert count(one) == 1
    assert (one.isolation_level, one.in_transaction) == ("IMMEDIATE", False)
    assert connect(autocommit=LEGACY_TRANSACTION_CONTROL).isolation_level == ""


def test_a_failed_write_leaves_the_transaction_open(client: Connection) -> None:
    client.execute("INSERT INTO t(id) VALUES (1)")
    client.commit()
    with pytest.raises(IntegrityError, match="UNIQUE"):
        client.execute("INSERT INTO t(id) VALUES (1)")
    assert client.in_transaction
    client.rollback()
    for statement in ("COMMIT", "ROLLBACK"):
        with pytest.raises(OperationalError, match="no transaction is active"):
            client.execute(statement)


def test_an_invalid_write_opens_no_transaction(client: Connection, other: Connection) -> None:
    """The application may then create the table and never commit."""
    for write in (client.execute, lambda sql: client.executemany(sql, [()])):
        with pytest.raises(OperationalError, match="no such table"):
            write("INSERT INTO nope VALUES (1)")
        assert not client.in_transaction
    client.execute("CREATE TABLE nope (a)")
    assert other.execute("SELECT * FROM nope").fetchall() == []


def test_a_write_after_with_is_applied_at_once(client: Connection, other: Connection) -> None:
    client.execute("WITH new(id) AS (VALUES (1)) INSERT INTO t(id) SELECT id FROM new")
    assert (client.in_transaction, count(other)) == (False, 1)


def test_a_transaction_sees_its_user_version(client: Connection) -> None:
    client.execute("BEGIN")
    client.execute("PRAGMA user_version = 7")
    assert client.execute("PRAGMA user_version").fetchone() == (7,)
    client.rollback()
    assert client.execute("PRAGMA user_version").fetchone() == (0,)


def test_a_script_may_open_a_transaction(client: Connection, other: Connection) -> None:
    client.executescript(
        "BEGIN; INSERT INTO t(id) VALUES (1); COMMIT; BEGIN IMMEDIATE; INSERT INTO t(id) VALUES (2);"
    )
    assert (client.in_transaction, count(client), count(other)) == (True, 2, 1)
    client.rollback()
    assert count(client) == 1


def test_a_savepoint_opens_a_transaction(client: Connection, other: Connection) -> None:
    client.execute("SAVEPOINT s")
    client.execute("INSERT INTO t(id) VALUES (1)")
    assert count(other) == 0
    client.execute("RELEASE s")
    assert (client.in_transaction, count(other)) == (False, 1)


def test_begin_may_follow_reads(connect: Connect, other: Connection) -> None:
    one = connect()  # here the SELECT opens a transaction
    assert count(one) == 0
    other.execute("INSERT INTO t(id) VALUES (1)")
    one.execute("BEGIN IMMEDIATE")
    assert count(one) == 1
    one.execute("INSERT INTO t(id) VALUES (2)")
    with pytest.raises(OperationalError, match="within a transaction"):
        one.execute("BEGIN")
    one.commit()
    assert count(other) == 2


def test_system_tables_do_not_conflict(server: RunningServer) -> None:
    """The first transaction creates the system tables after the application has listed all tables."""
    with pyrqlite.connect(server.url, isolation_level=None) as one:
        one.execute("BEGIN")
        assert one.execute("SELECT name FROM sqlite_master").fetchall() == []
        one.execute("CREATE TABLE made (id INTEGER PRIMARY KEY)")
        one.execute("INSERT INTO made DEFAULT VALUES")
        one.commit()
    one.close()


def test_writers_wait_until_the_timeout(client: Connection, connect: Connect) -> None:
    impatient = connect(isolation_level="", lock_timeout=0)
    client.execute("INSERT INTO t(id) VALUES (1)")
    with pytest.raises(OperationalError, match="database is locked") as caught:
        impatient.execute("INSERT INTO t(id) VALUES (2)")
    assert caught.value.sqlite_errorname == "SQLITE_BUSY"
    assert str(caught.value) == "database is locked"  # diskcache retries only on this exact message
    impatient.rollback()
    client.commit()
    impatient.execute("INSERT INTO t(id) VALUES (2)")
    impatient.commit()
    assert count(client) == 2


@pytest.mark.parametrize("level", LEVELS)
def test_begin_can_be_retried_after_lock_timeout(
    level: str, client: Connection, connect: Connect
) -> None:
    impatient = connect(isolation_level=level, lock_timeout=0)
    client.execute("INSERT INTO t(id) VALUES (1)")
    for _ in range(2):
        with pytest.raises(OperationalError, match="database is locked"):
            impatient.execute("BEGIN IMMEDIATE")
        assert not impatient.in_transaction
    with pytest.raises(OperationalError, match="database is locked"):
        impatient.execute("INSERT INTO t(id) VALUES (2)")
    assert impatient.in_transaction == (level in ("", "DEFERRED"))
    impatient.rollback()
    client.commit()
    impatient.execute("BEGIN IMMEDIATE")
    assert count(impatient) == 1


@pytest.mark.parametrize(
    ("call", "sql"),
    [
        ("execute", "UPDATE t SET a = 7"),
        ("execute", "CREATE TABLE made (a)"),
        ("executemany", "UPDATE t SET a = ?"),
        ("executescript", "UPDATE t SET a = 7"),
    ],
)
def test_single_writes_wait_too(call: str, sql: str, connect: Connect) -> None:
    """Otherwise a transaction that holds the database lock could still fail to commit."""
    one = connect(isolation_level=None)
    impatient = connect(isolation_level=None, lock_timeout=0, process=1)
    one.execute("INSERT INTO t VALUES (1, 5, NULL)")
    one.execute("BEGIN IMMEDIATE")
    assert one.execute("SELECT a FROM t").fetchone() == (5,)
    more = [[(7,)]] if call == "executemany" else []
    with pytest.raises(OperationalError, match="database is locked"):
        getattr(impatient, call)(sql, *more)
    one.execute("UPDATE t SET a = 6")
    one.commit()
    getattr(impatient, call)(sql, *more)
    one.execute("BEGIN IMMEDIATE")


def test_a_write_after_the_database_was_emptied(
    server: RunningServer, client: Connection, connect: Connect, other: Connection
) -> None:
    client.execute("INSERT INTO t(id) VALUES (1)")
    client.commit()
    with PlainClient(server.url) as plain_client:
        response = plain_client.send(
            "POST", "/db/execute", json.dumps([f"DROP TABLE {QUEUE}"]).encode()
        )
        assert "error" not in response.text
    single = connect(isolation_level=None)
    single.execute("INSERT INTO t(id) VALUES (2)")
    assert count(other) == 2


def test_busy_timeout(client: Connection, connect: Connect) -> None:
    impatient = connect(isolation_level="", lock_timeout=5)
    assert impatient.execute("PRAGMA busy_timeout").fetchone() == (5000,)
    assert impatient.execute("PRAGMA busy_timeout = 1").fetchone() == (1,)
    client.execute("INSERT INTO t(id) VALUES (1)")
    with pytest.raises(OperationalError, match=r"PRAGMA busy_timeout \(0\.001 s\)"):
        impatient.execute("INSERT INTO t(id) VALUES (2)")


@pytest.mark.parametrize("last", ["ROLLBACK", "INSERT OR ROLLBACK INTO t(id) VALUES (1)"])
def test_every_rollback_ends_the_lock(last: str, client: Connection, connect: Connect) -> None:
    """This also holds for clients that share no state, as if in separate processes."""
    independent_client = connect(isolation_level="", lock_timeout=0, process=1)
    client.execute("INSERT INTO t(id) VALUES (1)")
    client.commit()
    client.execute("INSERT INTO t(id) VALUES (2)")
    with suppress(IntegrityError):
        client.execute(last)
    assert not client.in_transaction
    independent_client.execute("INSERT INTO t(id) VALUES (2)")
    independent_client.commit()


def test_write_after_stale_read_takes_no_lock(
    client: Connection, other: Connection, connect: Connect
) -> None:
    client.execute("BEGIN")
    assert count(client) == 0
    other.execute("INSERT INTO t(id) VALUES (1)")
    with pytest.raises(OperationalError, match="database is locked"):
        client.execute("INSERT INTO t(id) VALUES (1)")
    independent_client = connect(isolation_level="", lock_timeout=0, process=1)
    independent_client.execute("INSERT INTO t(id) VALUES (2)")
    independent_client.commit()


def test_reacquired_lock_is_not_evicted(connect: Connect, clock: Clock) -> None:
    """The new ticket has the same number and counter as the ticket that the waiter was watching."""
    one = connect(isolation_level="IMMEDIATE", process=2)
    two = connect(isolation_level="IMMEDIATE", lock_timeout=0, process=1)
    clock.each_round = lambda: keep(one)
    for _ in range(5):
        one.execute("INSERT INTO t(a) VALUES (1)")
        with pytest.raises(OperationalError, match="database is locked"):
            two.execute("INSERT INTO t(a) VALUES (1)")
        two.rollback()
        one.commit()


def test_a_lost_lock_costs_a_conflict_and_no_data(connect: Connect, other: Connection) -> None:
    one = connect(isolation_level=None)
    other.execute("INSERT INTO t VALUES (1, 5, NULL)")
    one.execute("BEGIN IMMEDIATE")
    (value,) = one.execute("SELECT a FROM t WHERE id = 1").fetchone()
    write_by_queue(other, "UPDATE t SET a = 7")  # a queued write ignores the lock
    one.execute("UPDATE t SET a = ? WHERE id = 1", (value + 1,))
    for _ in range(2):  # an application may retry only the commit
        with pytest.raises(OperationalError, match="database is locked"):
            one.commit()
    with pytest.raises(OperationalError, match="has to be rolled back"):
        one.execute("UPDATE t SET a = 0")
    one.rollback()
    add_read_value(one)
    assert other.execute("SELECT a FROM t").fetchone() == (8,)


def test_a_block_that_cannot_commit_rolls_back(connect: Connect, other: Connection) -> None:
    one = connect(isolation_level="")
    one.execute("BEGIN")
    assert count(one) == 0
    other.execute("INSERT INTO t(id) VALUES (1)")
    with pytest.raises(OperationalError, match="database is locked"), one:
        one.execute("INSERT INTO t(id) VALUES (2)")
    assert not one.in_transaction


def add_relative(connection: Connection) -> None:
    assert len(connection.execute("SELECT a FROM t WHERE id = 1").fetchall()) == 1
    connection.execute("UPDATE t SET a = a + 1 WHERE id = 1")
    connection.commit()


def add_read_value(connection: Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")
    (value,) = connection.execute("SELECT a FROM t WHERE id = 1").fetchone()
    connection.execute("UPDATE t SET a = ? WHERE id = 1", (value + 1,))
    connection.commit()


@pytest.mark.parametrize(("level", "add"), [("", add_relative), (None, add_read_value)])
def test_eight_threads_lose_nothing_and_do_not_fail(
    level: str | None, add: object, connect: Connect, other: Connection
) -> None:
    assert callable(add)
    other.execute("INSERT INTO t VALUES (1, 0, NULL)")
    clients = [connect(isolation_level=level) for _ in range(8)]

    def add_five(client: Connection) -> None:
        for _ in range(5):
            add(client)

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(add_five, clients)) == [None] * 8
    assert other.execute("SELECT a FROM t").fetchone() == (40,)


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_keys_ascend_in_the_order_of_the_commits(begin: str, connect: Connect) -> None:
    """This holds even if the clients share no reserved keys, as if in separate processes."""
    clients = [connect(isolation_level="", process=process) for process in (1, 2)]
    keys: list[int] = []
    for number in range(12):
        client = clients[number % 2]
        client.execute(begin)
        keys.append(client.execute("INSERT INTO t(a) VALUES (1)").lastrowid or 0)
        client.commit()
    assert keys == sorted(keys)


PROGRAM = """
import sys
import pyrqlite
from tests.integration.driver.transactions.lifecycle.test_legacy_mode import add_read_value, add_relative

for level, add in (("", add_relative), (None, add_read_value)):
    connection = pyrqlite.connect(sys.argv[1], isolation_level=level)
    for _ in range(10):
        add(connection)
"""


@pytest.mark.slow
def test_two_processes(server: RunningServer) -> None:
    with pyrqlite.connect(server.url, autocommit=True) as setup:
        setup.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER)")
        setup.execute("INSERT INTO t VALUES (1, 0)")
        programs = [subprocess.Popen([sys.executable, "-c", PROGRAM, server.url]) for _ in range(2)]
        assert [program.wait() for program in programs] == [0, 0]
        assert setup.execute("SELECT a FROM t").fetchone() == (40,)
    setup.close()


def test_no_op_ddl_does_not_wait(client: Connection, connect: Connect) -> None:
    """Applications run such DDL at every startup, while their other processes are writing."""
    impatient = connect(isolation_level=None, lock_timeout=0)
    client.execute("INSERT INTO t(id) VALUES (1)")
    impatient.execute("DROP INDEX IF EXISTS missing")
    impatient.execute('CREATE TABLE IF NOT EXISTS "T" (a)')
    for sql in (
        "DROP TABLE IF EXISTS T",
        "DROP TABLE IF EXISTS main.t",
        "CREATE TABLE IF NOT EXISTS made (a)",
    ):
        with pytest.raises(OperationalError, match="database is locked"):
            impatient.execute(sql)
    client.commit()
