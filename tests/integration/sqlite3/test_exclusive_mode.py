"""`PRAGMA locking_mode = EXCLUSIVE` keeps a program's second instance out."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext
from operator import methodcaller

import pytest

from pyrqlite import sqlite3
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.servers import RunningServer

EXCLUSIVE = "PRAGMA locking_mode = EXCLUSIVE"
Pair = tuple[sqlite3.Connection, sqlite3.Connection]


@pytest.fixture
def instances(server: RunningServer, connection: sqlite3.Connection) -> Iterator[Pair]:
    with (
        closing(sqlite3.connect(server.url, timeout=0)) as first,
        closing(sqlite3.connect(server.url, timeout=0)) as second,
    ):
        for instance in (first, second):
            assert query(instance, EXCLUSIVE) == [("exclusive",)]
        yield first, second


@pytest.mark.every_case
@pytest.mark.parametrize(
    "start",
    [
        methodcaller("execute", "BEGIN EXCLUSIVE"),
        methodcaller("execute", "INSERT INTO log VALUES (1)"),
        methodcaller("execute", "WITH a AS (SELECT 1) INSERT INTO log SELECT * FROM a"),
        methodcaller("execute", "PRAGMA user_version = 1"),
        methodcaller("executescript", "BEGIN EXCLUSIVE; COMMIT"),
        methodcaller("executescript", "DELETE FROM log"),
    ],
    ids=repr,
)
def test_the_lock_lasts_until_the_close(instances: Pair, start: methodcaller) -> None:
    first, second = instances
    start(first)
    first.commit()
    first.rollback()

    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        start(second)
    second.rollback()
    with first:
        first.execute("INSERT INTO log VALUES (2)")

    first.close()
    start(second)
    second.commit()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("start", "is_locked"),
    [("INSERT INTO log VALUES (1)", True), ("BEGIN EXCLUSIVE", True), ("BEGIN", False)],
)
def test_the_mode_begins_in_a_transaction(instances: Pair, start: str, is_locked: bool) -> None:
    first, second = instances
    first.execute("PRAGMA locking_mode = NORMAL")
    first.execute(start)
    first.execute(EXCLUSIVE)
    first.commit()

    with pytest.raises(sqlite3.OperationalError, match="locked") if is_locked else nullcontext():
        second.executescript("DELETE FROM log")


def test_setting_the_mode_again_keeps_the_lock(instances: Pair) -> None:
    first, second = instances
    first.executescript("DELETE FROM log")
    first.execute(EXCLUSIVE)

    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        second.executescript("DELETE FROM log")


def test_normal_mode_in_a_transaction_releases_the_lock(instances: Pair) -> None:
    first, second = instances
    first.execute("INSERT INTO log VALUES (1)")
    first.execute("PRAGMA locking_mode = NORMAL")
    first.commit()

    second.executescript("DELETE FROM log")
    assert query(first, "SELECT * FROM log") == []


def test_normal_mode_releases_the_lock(instances: Pair) -> None:
    first, second = instances
    first.executescript("DELETE FROM log")
    assert query(first, "PRAGMA locking_mode = NORMAL") == [("normal",)]
    second.executescript("DELETE FROM log")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO job VALUES (1); INSERT INTO job VALUES (1)",
        f"PRAGMA locking_mode = NORMAL; {EXCLUSIVE}; INSERT INTO job VALUES (1), (1); SELECT 1",
        "BEGIN; INSERT INTO job VALUES (1); INSERT INTO job VALUES (1); COMMIT",
    ],
)
def test_a_failed_script_keeps_the_lock(
    instances: Pair, connection: sqlite3.Connection, script: str
) -> None:
    first, second = instances
    connection.executescript("CREATE TABLE job (name UNIQUE)")
    with pytest.raises(sqlite3.IntegrityError):
        first.executescript(script)
    first.commit()

    first.executescript("INSERT INTO job VALUES (2)")
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        second.executescript("INSERT INTO job VALUES (3)")


def test_a_script_that_fails_before_the_pragma_takes_no_lock(
    instances: Pair, connection: sqlite3.Connection
) -> None:
    _, second = instances
    connection.executescript("CREATE TABLE job (name UNIQUE)")
    with pytest.raises(sqlite3.IntegrityError):
        connection.executescript(f"INSERT INTO job VALUES (1), (1); {EXCLUSIVE}; DELETE FROM log")

    assert query(connection, "PRAGMA locking_mode") == [("normal",)]
    assert query(connection, "SELECT * FROM _pyrqlite_tickets") == []
    second.executescript("INSERT INTO job VALUES (2)")


def test_a_table_copied_from_a_temp_table_keeps_the_lock(instances: Pair) -> None:
    first, second = instances
    first.execute("CREATE TEMP TABLE mine AS SELECT 1 AS what")
    first.execute("CREATE TABLE copied AS SELECT * FROM mine")

    first.executescript("INSERT INTO copied VALUES (2)")
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        second.executescript("INSERT INTO copied VALUES (3)")


def test_readers_take_no_lock(instances: Pair) -> None:
    for instance in instances:
        instance.executescript("CREATE TABLE IF NOT EXISTS log (what); SELECT * FROM log")
        with instance:
            instance.execute("BEGIN")
            instance.execute("CREATE TABLE IF NOT EXISTS log (what)")
            instance.execute("CREATE TEMP TABLE mine AS SELECT * FROM log")


def test_a_lost_lock_is_noticed(instances: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another process takes the lock of an instance that has been frozen."""
    monkeypatch.setattr("pyrqlite._database.leases._SAFE_SECONDS", 0)
    first, second = instances
    first.executescript("DELETE FROM log")
    held = first._session.state.exclusive_ticket

    second.execute("PRAGMA locking_mode = NORMAL")
    second.executescript("DELETE FROM _pyrqlite_tickets")
    first.executescript("DELETE FROM log")
    assert first._session.state.exclusive_ticket not in (None, held)


def test_the_drivers_own_interfaces(server: RunningServer, io_mode: IOMode) -> None:
    first, second = (io_mode.connect(server.url, autocommit=True, lock_timeout=0) for _ in "12")
    first.execute(EXCLUSIVE)
    second.execute(EXCLUSIVE)

    first.execute("CREATE TABLE job (name)")
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        second.execute("INSERT INTO job VALUES (1)")
    first.close()
    second.execute("INSERT INTO job VALUES (1)")
    second.close()


def test_an_exit_releases_the_lock(server: RunningServer, connection: sqlite3.Connection) -> None:
    program = (
        f"from pyrqlite import sqlite3; db = sqlite3.connect({server.url!r}); "
        f"db.executescript('{EXCLUSIVE}; DELETE FROM log')"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
    assert query(connection, "SELECT * FROM _pyrqlite_tickets") == []


def test_the_holder_of_the_database_lock_does_not_wait(instances: Pair) -> None:
    first, second = instances
    first.executescript("DELETE FROM log")
    second.executescript("PRAGMA locking_mode = NORMAL; PRAGMA busy_timeout = 60000")
    second.execute("BEGIN IMMEDIATE")

    with pytest.raises(sqlite3.OperationalError, match="database is locked") as caught:
        second.execute(EXCLUSIVE)
    assert not hasattr(caught.value, "__notes__")  # a timeout would be explained


def test_a_connection_that_has_become_read_only_takes_no_lock(instances: Pair) -> None:
    first, second = instances
    first.execute("PRAGMA locking_mode = NORMAL")
    first.execute("INSERT INTO log VALUES (1)")
    first.execute("PRAGMA query_only = ON")
    first.execute(EXCLUSIVE)
    first.rollback()

    second.executescript("DELETE FROM log")
    assert query(first, "SELECT * FROM log") == []


def test_a_lock_that_the_process_has_dropped_is_taken_again(instances: Pair) -> None:
    """A forked child has its parent's connections, but none of their tickets."""
    first, second = instances
    first.executescript("DELETE FROM log")
    first._session.database.locks.remove(first._session.state.exclusive_ticket)

    first.executescript("DELETE FROM log")
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        second.executescript("DELETE FROM log")
