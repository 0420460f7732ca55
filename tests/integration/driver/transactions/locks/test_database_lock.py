"""The database lock protects its holder from conflicts with writers that use this driver."""

import json
from collections.abc import Callable

import pytest

from pyrqlite import Connection, IntegrityError, OperationalError
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._database.system_tables.version_table import LOCK_COUNTER
from pyrqlite._plan.binding.system_table_names import QUEUE, VERSIONS
from pyrqlite._transaction import lock_policy
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect, query, write_by_queue
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer
from tests.support.waiting import PROCESSES, Clock, keep

pytestmark = pytest.mark.main

io_mode = sync_only
ADD = "UPDATE t SET a = a + 50 WHERE id = 1"


def in_transaction(writer: Connection) -> None:
    with writer.transaction():
        writer.execute(ADD)


def with_row_lock(writer: Connection) -> None:
    with writer.transaction():
        writer.execute("SELECT * FROM u WHERE id = 1 FOR UPDATE")
        writer.execute(ADD)


def with_keys_off(writer: Connection) -> None:
    writer.execute("PRAGMA foreign_keys = OFF")
    writer.execute(ADD)


WRITES: dict[str, Callable[[Connection], object]] = {
    "single": lambda writer: writer.execute(ADD),
    "many": lambda writer: writer.executemany("UPDATE t SET a = a + ?", [(20,), (30,)]),
    "script": lambda writer: writer.executescript(f"{ADD}; DELETE FROM u"),
    "returning": lambda writer: writer.execute(f"{ADD} RETURNING a"),
    "commit": in_transaction,
    "row lock": with_row_lock,
    "keys off": with_keys_off,
}


@pytest.fixture
def holder(client: Connection, other: Connection, clock: Clock) -> Connection:
    """A connection that holds the database lock and has updated a row that it read."""
    other.execute("CREATE TABLE child (t REFERENCES t)")
    other.execute("INSERT INTO t(id, a) VALUES (1, 100)")
    client.execute("BEGIN IMMEDIATE")
    [(balance,)] = query(client, "SELECT a FROM t WHERE id = 1")
    client.execute("UPDATE t SET a = ? WHERE id = 1", [balance - 10])
    clock.each_round = lambda: keep(client) if clock.now < 3 else client.commit()
    return client


def lock_counter(connection: Connection) -> int:
    return int(
        query(connection, f"SELECT n FROM {VERSIONS} WHERE name = ?", str(LOCK_COUNTER))[0][0]
    )


@pytest.mark.parametrize(("process", "exactly_once"), [(0, True), (1, False), (1, True)])
@pytest.mark.parametrize("kind", WRITES)
def test_each_kind_of_write_waits(
    kind: str, process: int, exactly_once: bool, holder: Connection, connect: Connect, clock: Clock
) -> None:
    writer = connect(autocommit=True, process=process, exactly_once=exactly_once)
    WRITES[kind](writer)
    assert clock.now == 3
    assert query(writer, "SELECT a FROM t") == [(140,)]
    assert (query(writer, f"SELECT * FROM {QUEUE}"), lock_counter(writer)) == ([], 0)


@pytest.mark.parametrize("sql", ["ALTER TABLE t ADD COLUMN c", "VACUUM"])
def test_ddl_waits(sql: str, holder: Connection, other: Connection, clock: Clock) -> None:
    other.execute(sql)
    assert clock.now == 3
    assert query(other, "SELECT a FROM t") == [(90,)]
    assert query(other, f"SELECT * FROM {QUEUE}") == []


def test_no_op_statements_do_not_wait(holder: Connection, other: Connection, clock: Clock) -> None:
    other.execute("CREATE TABLE IF NOT EXISTS t (a)")
    other.executescript("SELECT 1; SELECT 2")
    assert clock.now == 0


def test_queued_writes_and_reservations_do_not_wait(
    holder: Connection, other: Connection, connect: Connect, clock: Clock
) -> None:
    version = f"SELECT n FROM {VERSIONS} WHERE name = 'k*'"
    before = query(other, version)
    write_by_queue(other, "INSERT INTO k VALUES ('a', 1)")
    assert query(other, version) > before
    assert holder.execute("INSERT INTO u(name) VALUES ('a')").lastrowid
    assert connect(process=1).execute("INSERT INTO u(name) VALUES ('b')").lastrowid
    holder.commit()
    assert clock.now == 0


@pytest.mark.parametrize("level", [None, "AUTOCOMMIT"])
def test_without_a_lock_a_write_is_one_request(
    level: str | None, holder: Connection, connect: Connect
) -> None:
    holder.commit()
    writer = connect(isolation_level=level, process=1)
    writer.execute(ADD)
    writer.execute(ADD)
    sent = count_requests(writer)
    writer.execute(ADD)
    assert sent.paths == ["/db/execute"]


@pytest.mark.parametrize("process", [0, 1])
@pytest.mark.parametrize("kind", ["single", "commit"])
def test_a_writer_of_the_same_thread_does_not_wait_for_itself(
    kind: str, process: int, client: Connection, connect: Connect
) -> None:
    client.execute("INSERT INTO t(id, a) VALUES (1, 100)")
    client.commit()
    client.execute("BEGIN IMMEDIATE")
    with pytest.raises(OperationalError, match=r"(?s)database is locked.*this thread"):
        WRITES[kind](connect(autocommit=True, process=process))
    assert query(client, "SELECT a FROM t") == [(100,)]


def test_blocked_writer_goes_before_next_lock_holder(
    holder: Connection, connect: Connect, clock: Clock
) -> None:
    def lock_again() -> None:
        holder.commit()
        holder.execute("PRAGMA busy_timeout = 0")
        with pytest.raises(OperationalError, match="database is locked"):
            holder.execute("BEGIN IMMEDIATE")

    writer = connect(autocommit=True, process=1)

    def once() -> None:
        # The writer is sleeping further up this thread's stack, so send its heartbeat here.
        answer = lock_tickets.heartbeat(
            ticket.id for ticket in writer._session.database.locks.tickets()
        )
        helper = connect()
        clock.each_round = lambda: helper._run(send_repeatable(helper._session, [answer]))
        lock_again()

    clock.each_round = once
    writer.execute(ADD)
    assert query(writer, "SELECT a FROM t") == [(140,)]


def test_blocked_writers_do_not_block_other_writers(holder: Connection, other: Connection) -> None:
    """Otherwise, under load, every writer would need a ticket indefinitely."""
    other._run(send_repeatable(other._session, [lock_tickets.take(7, lock_tickets.ONE_WRITE)]))
    holder.commit()
    assert lock_counter(other) == 0


@PROCESSES
def test_a_failed_write_leaves_no_ticket(
    process: int, holder: Connection, connect: Connect
) -> None:
    holder.execute("INSERT INTO k VALUES ('a', 1)")
    writer = connect(autocommit=True, process=process)
    with pytest.raises(IntegrityError):
        writer.execute("INSERT INTO k VALUES ('a', 2)")
    assert query(writer, f"SELECT * FROM {QUEUE}") == []


def test_failed_commit_still_resets_lock_counter(
    holder: Connection, other: Connection, server: RunningServer
) -> None:
    """Otherwise the node would reject all later writes. Only the commit request is sent here."""
    sent = count_requests(holder)

    def refuse(request: Request) -> None:
        if request.path == "/db/execute":
            wire_statements = json.loads(request.body or b"")
            wire_statements.insert(-1, "SELECT json('only this node fails')")
            answer = send_once(
                server.url, "POST", request.target, json.dumps(wire_statements).encode()
            )
            assert "malformed JSON" in answer.text
            sent.before = lambda _: None
            raise KeyboardInterrupt

    sent.before = refuse
    with pytest.raises(KeyboardInterrupt):
        holder.commit()
    assert (query(other, "SELECT a FROM t"), lock_counter(other)) == ([(100,)], 0)
    # A waiter must not read before the write is applied, so it still sees the ticket.
    assert query(other, f"SELECT DISTINCT is_leaving FROM {QUEUE}") == [(1,)]


def test_retried_commit_keeps_queue_position(holder: Connection, other: Connection) -> None:
    other._run(send_repeatable(other._session, [lock_tickets.take(7, lock_tickets.WHOLE_DATABASE)]))
    sent = count_requests(holder)

    def touch_the_row(request: Request) -> None:
        if request.path == "/db/execute":
            sent.before = lambda _: None
            write_by_queue(other, "UPDATE t SET a = a WHERE id = 1")

    sent.before = touch_the_row
    holder.commit()
    assert sum(b"UPDATE t SET" in (recorded.body or b"") for recorded in sent.requests) > 1
    assert query(other, "SELECT a FROM t") == [(90,)]
    assert query(other, f"SELECT DISTINCT ticket FROM {QUEUE}") == [(7,)]
    assert lock_counter(other) == 1


@pytest.mark.every_case
@pytest.mark.parametrize(("rows", "rejections"), [(3, 10), (4, 1)], ids=["small", "large"])
@pytest.mark.usefixtures("clock")
def test_large_commit_locks_after_one_rejection(
    client: Connection,
    other: Connection,
    monkeypatch: pytest.MonkeyPatch,
    rows: int,
    rejections: int,
) -> None:
    monkeypatch.setattr(lock_policy, "_MANY_ROWS", 3)
    other.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    client.execute("SELECT b FROM t")
    client.executemany("INSERT INTO plain VALUES (?, 0)", [(n,) for n in range(rows)])
    transaction = client._transaction
    assert transaction is not None

    def interfere(request: Request) -> None:
        if b"INSERT INTO plain" in (request.body or b"") and not transaction.lock.has_database:
            other.execute("UPDATE t SET a = a + 1")

    count_requests(client).before = interfere
    client.commit()
    assert query(other, "SELECT a FROM t") == [(rejections,)]


def test_evicted_transaction_waits_for_new_holder(
    holder: Connection, connect: Connect, clock: Clock
) -> None:
    clock.each_round = lambda: None
    second = connect(process=1)
    second.execute("BEGIN IMMEDIATE")
    [(balance,)] = query(second, "SELECT a FROM t WHERE id = 1")
    second.execute("UPDATE t SET a = ? WHERE id = 1", [balance + 1])
    clock.each_round = second.commit
    with pytest.raises(OperationalError, match="another client has changed"):
        holder.commit()
    assert query(second, "SELECT a FROM t") == [(101,)]


def test_commit_survives_missing_lock_table(holder: Connection, other: Connection) -> None:
    other._run(send_repeatable(other._session, [f"DROP TABLE {QUEUE}"]))
    holder.commit()
    assert (query(other, "SELECT a FROM t"), lock_counter(other)) == ([(90,)], 0)


def test_old_lock_table_is_ignored(client: Connection, other: Connection) -> None:
    other.execute(
        "CREATE TABLE _pyrqlite_queue (ticket INTEGER PRIMARY KEY, name TEXT NOT NULL, holder TEXT NOT NULL)"
    )
    other.execute("INSERT INTO t(id, a) VALUES (1, 100)")
    client.execute("BEGIN IMMEDIATE")
    assert query(client, "SELECT a FROM t WHERE id = 1") == [(100,)]
    client.execute(ADD)
    client.commit()
    assert query(other, "SELECT a FROM t") == [(150,)]
