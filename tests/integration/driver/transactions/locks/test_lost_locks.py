"""A commit fails if a rival has taken a lock that validation does not replace."""

from collections.abc import Callable
from contextlib import nullcontext

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._database import lock_waits
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect, query, write_by_queue, write_unless_locked
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import post, send_once
from tests.support.servers import RunningServer
from tests.support.waiting import Clock, keep

io_mode = sync_only
pytestmark = [pytest.mark.every_case, pytest.mark.usefixtures("clock")]

LOCKS: dict[str, Callable[[Connection], object]] = {
    "name": lambda connection: connection.lock("job"),
    "database": lambda connection: connection.execute("BEGIN IMMEDIATE"),
    "row": lambda connection: connection.execute("SELECT a FROM t WHERE id = 1 FOR UPDATE"),
}


@pytest.mark.main
@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("kind", LOCKS)
def test_evicted_holder(connect: Connect, other: Connection, kind: str, level: str) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    holder = connect(isolation_level=level)
    rival = connect(process=1)
    LOCKS[kind](holder)
    holder.execute("INSERT INTO u(name) VALUES ('late')")
    LOCKS[kind](rival)
    rival.commit()

    fails = kind != "database" or level == "READ COMMITTED"
    with pytest.raises(SerializationError, match="lost a lock") if fails else nullcontext():
        holder.commit()
    assert query(other, "SELECT name FROM u") == ([] if fails else [("late",)])


@pytest.mark.parametrize("has_write", [False, True])
def test_database_lock_that_stands_in_for_a_row(
    connect: Connect, other: Connection, has_write: bool
) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    holder = connect()
    LOCKS["database"](holder)
    LOCKS["row"](holder)
    if has_write:
        holder.execute("INSERT INTO u(name) VALUES ('late')")
    rival = connect(process=1)
    LOCKS["row"](rival)
    rival.commit()

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("kind", LOCKS)
def test_commit_without_writes(
    connect: Connect, other: Connection, clock: Clock, kind: str, is_lost: bool
) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    holder = connect()
    LOCKS[kind](holder)
    clock.now += 60
    if is_lost:
        rival = connect(process=1)
        LOCKS[kind](rival)
        rival.commit()

    fails = is_lost and kind != "database"
    with pytest.raises(SerializationError, match="lost a lock") if fails else nullcontext():
        holder.commit()
    assert query(other, f"SELECT * FROM {QUEUE}") == []


def test_short_commit_without_writes_only_releases(client: Connection) -> None:
    client.lock("job")
    sent = count_requests(client)
    client.commit()
    assert sent.paths == ["/db/execute"]


@pytest.mark.parametrize("kind", LOCKS)
def test_late_holder_without_a_rival(
    connect: Connect, other: Connection, clock: Clock, kind: str
) -> None:
    other.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    holder = connect(isolation_level="READ COMMITTED")
    LOCKS[kind](holder)
    holder.execute("INSERT INTO u(name) VALUES ('late')")
    clock.now += 60

    holder.commit()
    assert query(other, "SELECT name FROM u") == [("late",)]


def test_lock_that_the_driver_took_after_a_conflict_may_be_lost(
    connect: Connect, other: Connection, server: RunningServer
) -> None:
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(isolation_level="READ COMMITTED")
    holder.execute("UPDATE u SET n = n + 1 WHERE id = 1 RETURNING n")
    other.execute("UPDATE u SET n = 10 WHERE id = 1")
    with pytest.raises(SerializationError):
        holder.commit()

    holder.execute("UPDATE u SET n = n + 1 WHERE id = 1 RETURNING n")
    assert query(other, f"SELECT count(DISTINCT ticket) FROM {QUEUE}") == [(1,)]
    post(server.url, "/db/execute", [f"DELETE FROM {QUEUE}"])

    holder.commit()
    assert query(other, "SELECT n FROM u") == [(11,)]


def test_only_the_second_lock_is_lost(connect: Connect) -> None:
    holder = connect()
    holder.lock("import")
    holder.lock("job")
    holder.execute("INSERT INTO u(name) VALUES ('late')")
    connect(process=1).lock("job")

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()


def test_rival_still_holds_the_lock(connect: Connect, clock: Clock) -> None:
    """The commit fails at once, instead of waiting for the rival."""
    holder = connect(isolation_level="READ COMMITTED", lock_timeout=5)
    holder.execute("BEGIN IMMEDIATE")
    holder.execute("INSERT INTO u(name) VALUES ('late')")
    rival = connect(process=1)
    rival.execute("BEGIN IMMEDIATE")
    clock.each_round = lambda: keep(rival)

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()


def reject_commit(holder: Connection, other: Connection, meanwhile: Callable[[], object]) -> None:
    """Make the holder's first attempt to commit fail, and call `meanwhile` right after it."""
    holder.execute("BEGIN IMMEDIATE")
    holder.execute("SELECT a FROM t")
    holder.execute("SELECT 1")  # a later query must not hide the first one's table
    holder.execute("UPDATE u SET n = 1")
    sent = count_requests(holder)

    def before_commit(request: Request) -> None:
        if request.path == "/db/execute":
            sent.before = lambda _: None
            write_by_queue(other, "UPDATE u SET n = n")
            sent.before = before_next_request

    def before_next_request(request: Request) -> None:
        sent.before = lambda _: None
        meanwhile()

    sent.before = before_commit


@pytest.mark.parametrize(("table", "fails"), [("t", True), ("plain", False)])
def test_writer_between_two_attempts(
    connect: Connect, other: Connection, table: str, fails: bool
) -> None:
    """A rejected attempt lets in writers that take no lock."""
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(isolation_level="READ COMMITTED")
    writer = connect(autocommit=True, process=1)
    reject_commit(holder, other, lambda: writer.execute(f"INSERT INTO {table} DEFAULT VALUES"))

    with pytest.raises(SerializationError, match="lost a lock") if fails else nullcontext():
        holder.commit()
    assert query(other, f"SELECT n, (SELECT count(*) FROM {table}) FROM u") == [(int(not fails), 1)]


def test_script_between_two_attempts(connect: Connect, other: Connection) -> None:
    """A script's write set does not name its tables."""
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(isolation_level="READ COMMITTED")
    writer = connect(autocommit=True, process=1)
    reject_commit(holder, other, lambda: writer.executescript("INSERT INTO t DEFAULT VALUES"))

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()
    assert query(other, "SELECT n FROM u") == [(0,)]


def test_writer_before_a_resent_attempt(
    connect: Connect, other: Connection, server: RunningServer
) -> None:
    """The lock is open from the first delivery of a rejected attempt, not from the last."""
    other.execute("INSERT INTO u(name) VALUES ('a')")
    writer = connect(autocommit=True, process=1)
    holder = connect(isolation_level="READ COMMITTED")
    holder.execute("BEGIN IMMEDIATE")
    holder.execute("SELECT a FROM t")
    holder.execute("UPDATE u SET n = 1")
    sent = count_requests(holder)

    def deliver_early(request: Request) -> None:
        if request.path == "/db/execute":
            sent.before = lambda _: None
            write_by_queue(other, "UPDATE u SET n = n")
            send_once(server.url, "POST", request.target, request.body)
            writer.execute("INSERT INTO t DEFAULT VALUES")

    sent.before = deliver_early
    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()


def test_lock_blocks_writers_again_after_a_rejected_attempt(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(isolation_level="READ COMMITTED")
    writer = connect(autocommit=True, process=1, lock_timeout=0)
    clock.each_round = lambda: keep(holder)
    has_written = []

    def before_request(request: Request) -> None:
        if request.path == "/db/execute" and b"SET n = 1" in (request.body or b""):
            has_written.append(write_unless_locked(writer, "INSERT INTO t DEFAULT VALUES"))

    count_requests(holder).before = before_request
    reject_commit(holder, other, lambda: None)

    holder.commit()
    assert has_written == [False, False]


def test_other_program_between_two_attempts(
    connect: Connect, other: Connection, server: RunningServer
) -> None:
    """Other programs never wait for the lock, so their writes do not show that it was lost."""
    other.execute("INSERT INTO u(name) VALUES ('a')")
    other.admin.track("t")
    holder = connect(isolation_level="READ COMMITTED")
    insert = b'["INSERT INTO t DEFAULT VALUES"]'
    reject_commit(holder, other, lambda: send_once(server.url, "POST", "/db/execute", insert))

    holder.commit()
    assert query(other, "SELECT n, (SELECT count(*) FROM t) FROM u") == [(1, 1)]


def test_eviction_between_two_attempts(connect: Connect, other: Connection) -> None:
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(isolation_level="READ COMMITTED")
    rival = connect(isolation_level="READ COMMITTED", process=1)
    reject_commit(holder, other, lambda: rival.execute("BEGIN IMMEDIATE"))

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()

    rival.execute("UPDATE u SET n = n + 10")
    rival.commit()
    assert query(other, "SELECT n FROM u") == [(10,)]


def test_evicted_ticket_does_not_pass_the_next_holder(
    connect: Connect, other: Connection, clock: Clock
) -> None:
    other.execute("INSERT INTO u(name) VALUES ('a')")
    holder = connect(lock_timeout=5)
    rival = connect(isolation_level="READ COMMITTED", process=1)
    clock.each_round = lambda: keep(rival)
    reject_commit(holder, other, lambda: rival.execute("BEGIN IMMEDIATE"))

    with pytest.raises(OperationalError, match="database is locked"):
        holder.commit()

    assert query(rival, "SELECT n FROM u") == [(0,)]
    rival.execute("UPDATE u SET n = 10")
    rival.commit()


def test_ticket_exists_even_if_no_name_is_free(client: Connection, other: Connection) -> None:
    """On one node, the name may belong to a ticket that a failed commit has left behind."""
    client.lock("job")
    sent = [*lock_tickets.take_free(5, ["lock job"], 1, ()), lock_tickets.assert_held([5])]

    batch_result = other._run(send_repeatable(other._session, sent))
    assert batch_result.results[-1].error is None


def test_attempt_that_finds_no_free_name_holds_nothing(
    connect: Connect, other: Connection, server: RunningServer
) -> None:
    loser = connect(isolation_level="READ COMMITTED")
    rival = connect(process=1)
    sent = count_requests(loser)

    def before_ticket(request: Request) -> None:
        if b"lock job" in (request.body or b""):
            sent.before = lambda _: None
            rival.lock("job")

    sent.before = before_ticket
    assert not loser.lock("job", wait=False)

    # The loser has no lock to lose when all tickets are evicted.
    loser.execute("INSERT INTO u(name) VALUES ('kept')")
    post(server.url, "/db/execute", [f"DELETE FROM {QUEUE}"])
    loser.commit()
    assert query(other, "SELECT name FROM u") == [("kept",)]


def test_commit_without_writes_after_a_stall_in_the_request(
    connect: Connect, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    holder = connect()
    rival = connect(process=1)
    counters_in = lock_waits.counters_in

    def stall_before_reading_the_grant(session, result):
        monkeypatch.setattr(lock_waits, "counters_in", counters_in)
        rival.lock("job")
        return counters_in(session, result)

    monkeypatch.setattr(lock_waits, "counters_in", stall_before_reading_the_grant)
    holder.lock("job")

    with pytest.raises(SerializationError, match="lost a lock"):
        holder.commit()
