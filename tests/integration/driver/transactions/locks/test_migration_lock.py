"""Writers wait for a migration until it finishes or its process dies."""

import time

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._cluster.cluster import Cluster
from pyrqlite._cluster.failover import send_request
from pyrqlite._database import lock_waits
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._plan.binding.system_table_names import QUEUE, VERSIONS
from pyrqlite._transport.sans_io import Flow, Request, Response, Sleep
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.waiting import Clock, keep

INSERT = "INSERT INTO t(a) VALUES (1)"
TICKETS = f"SELECT * FROM {QUEUE}"
io_mode = sync_only


def fill(connection: Connection) -> None:
    connection.execute(INSERT)
    connection.commit()
    with connection.migration():
        connection.execute("ALTER TABLE t ADD COLUMN c")
    connection.execute("UPDATE t SET c = a")


@pytest.mark.parametrize("process", [0, 1], ids=["same process", "other process"])
def test_a_writer_waits_for_a_long_migration(
    client: Connection, connect: Connect, clock: Clock, process: int
) -> None:
    writer = connect(autocommit=True, process=process)
    fill(client)
    clock.each_round = lambda: keep(client) if clock.now < 12 else client.commit()
    writer.execute(INSERT)
    assert clock.now == 12
    assert query(writer, "SELECT a, c FROM t") == [(1, 1), (1, None)]
    assert not client._session.database.locks.tickets()


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("autocommit", [False, True])
def test_a_writer_gives_up_after_its_lock_timeout(
    client: Connection, connect: Connect, clock: Clock, autocommit: bool, exactly_once: bool
) -> None:
    writer = connect(autocommit=autocommit, exactly_once=exactly_once, lock_timeout=4, process=1)
    writer.execute("INSERT INTO u(name) VALUES ('first')")
    writer.commit()
    fill(client)
    clock.each_round = lambda: keep(client)
    with pytest.raises(OperationalError, match=r"(?s)database is locked.*lock_timeout"), writer:
        writer.execute(INSERT)
    assert clock.now == 4
    client.commit()
    assert query(client, "SELECT a, c FROM t") == [(1, 1)]


@pytest.mark.parametrize("ahead", [0, 3600], ids=["same clocks", "a clock was ahead"])
def test_the_lock_of_a_dead_migration_ends(
    client: Connection, connect: Connect, clock: Clock, ahead: int
) -> None:
    client._session.database.clock.latest = time.time_ns() // 1000 + ahead * 1_000_000
    fill(client)
    connect(autocommit=True, process=1).execute(INSERT)
    assert clock.now == 3


def test_a_writer_waits_for_a_migration_that_has_checked_all_keys(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    """Otherwise each write would force the commit to replay the migration."""
    writer = connect(autocommit=True, process=1)
    writer.execute(INSERT)
    with client.migration():
        client.execute("CREATE TABLE child (t REFERENCES t)")
    assert query(client, "PRAGMA foreign_key_check") == []
    clock.each_round = lambda: keep(client) if clock.now < 12 else client.commit()
    writer.execute(INSERT)
    assert clock.now == 12


@nodes_only  # a replica needs the version table
def test_the_first_migration_of_a_database_has_the_lock_too(
    client: Connection, connect: Connect, clock: Clock
) -> None:
    client._run(send_repeatable(client._session, [f"DROP TABLE {VERSIONS}"]))
    migrator = connect(process=2)
    with migrator.migration():
        migrator.execute("CREATE TABLE child (t REFERENCES t)")
    assert query(migrator, "SELECT count(*) FROM t") == [(0,)]
    clock.each_round = lambda: keep(migrator) if clock.now < 12 else migrator.commit()
    connect(autocommit=True, process=1).execute(INSERT)
    assert clock.now == 12


def test_migration_lock_covers_all_rows(connect: Connect) -> None:
    migration, writer = connect(lock_timeout=0), connect(lock_timeout=0)
    fill(migration)
    with pytest.raises(OperationalError, match="database is locked"):
        writer.execute("SELECT n FROM u WHERE id = 1 FOR UPDATE")
    migration.execute("SELECT n FROM u WHERE id = 1 FOR UPDATE")
    migration.commit()


def test_sqlite3_mode_migration_locks_before_first_write(connect: Connect) -> None:
    migration = connect(isolation_level="")
    migration.execute("BEGIN")
    with migration.migration():
        pass
    migration.execute("SELECT * FROM t")
    with pytest.raises(OperationalError, match="database is locked"):
        connect(isolation_level="", lock_timeout=0).execute(INSERT)
    migration.execute("UPDATE t SET a = 2")
    migration.commit()


def test_a_commit_that_waits_beyond_its_deadline_stays_failed(
    client: Connection, connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = connect(deadline=600, process=1)
    fill(client)
    writer.execute("INSERT INTO u(name) VALUES ('late')")
    monkeypatch.setattr(lock_waits, "Sleep", lambda _: Sleep(600))
    for _ in range(2):
        with pytest.raises(OperationalError, match="deadline of 600 s"):
            writer.commit()
    client.rollback()


def test_blocked_write_is_resent_only_once(
    client: Connection, connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = connect(autocommit=True, process=1)
    fill(client)
    bodies: list[bytes] = []

    def send(cluster: Cluster, request: Request, deadline: float | None) -> Flow[Response]:
        bodies.append(request.body or b"")
        return send_request(cluster, request, deadline)

    monkeypatch.setattr("pyrqlite._database.delivery.send.send_request", send)
    clock.each_round = lambda: keep(client) if clock.now < 12 else client.rollback()
    writer.execute("INSERT INTO u(name) VALUES (?)", ["a large value"])
    assert clock.now == 12
    assert sum(b"a large value" in body for body in bodies) == 2


def test_commit_rechecks_reads_after_lock_wait(
    client: Connection, connect: Connect, clock: Clock, fake_clock: FakeClock
) -> None:
    fake_clock.be_slow()
    writer = connect(process=1)
    writer.execute("INSERT INTO u(id, name, n) VALUES (77, 'account', 100)")
    writer.commit()
    fill(client)
    [(balance,)] = writer.execute("SELECT n FROM u WHERE id = 77").fetchall()
    writer.execute("UPDATE u SET n = ? WHERE id = 77", [balance + 1])

    def write_without_version_bump() -> None:
        if clock.now == 1:
            client._run(send_repeatable(client._session, ["UPDATE u SET n = 150 WHERE id = 77"]))
            client.rollback()

    clock.each_round = write_without_version_bump
    with pytest.raises(SerializationError):
        writer.commit()
    assert query(client, "SELECT n FROM u WHERE id = 77") == [(150,)]


def test_a_migration_that_cannot_commit_any_more_is_not_kept(
    client: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def press_ctrl_c(*_: object) -> None:
        raise KeyboardInterrupt

    fill(client)
    monkeypatch.setattr("pyrqlite._transaction.statements.dispatch.write_in", press_ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        client.execute(INSERT)
    assert not client._session.database.locks.tickets()
    client.rollback()
    assert not query(client, TICKETS)


def test_after_an_empty_block_a_savepoint_begins_and_ends_a_transaction(
    client: Connection, connect: Connect
) -> None:
    migration = connect(isolation_level="")
    with migration.migration():
        pass
    for sql in ("SAVEPOINT s", "INSERT INTO u(id, name) VALUES (77, 'kept')", "RELEASE s"):
        migration.execute(sql)
    assert not migration.in_transaction
    assert query(client, "SELECT name FROM u WHERE id = 77") == [("kept",)]


def test_after_an_empty_block_a_missing_table_begins_no_transaction(connect: Connect) -> None:
    migration = connect(isolation_level="")
    with migration.migration():
        pass
    with pytest.raises(OperationalError, match="no such table"):
        migration.execute("INSERT INTO missing VALUES (1)")
    assert not migration.in_transaction


def test_migration_does_not_count_own_lock_as_contention(client: Connection) -> None:
    for name in ("c", "d", "e"):
        with client.migration():
            client.execute(f"ALTER TABLE t ADD COLUMN {name}")
        client.execute(f"UPDATE t SET {name} = a")
        client.execute(f"CREATE TABLE new_{name} AS SELECT * FROM t")
        query(client, "SELECT name FROM sqlite_schema")
        client.commit()
        assert not client._session.retry_hints.contended_names
