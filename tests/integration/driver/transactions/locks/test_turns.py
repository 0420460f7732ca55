"""Writers of one row take turns, instead of failing with SerializationError."""

import asyncio
import gc
import os
import sqlite3
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Barrier

import pytest

import pyrqlite
from pyrqlite import IntegrityError, SerializationError, UncommittedWarning, aio
from pyrqlite._database.state import row_turns
from pyrqlite._transport.wakeup import Wakeup
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests, measure

io_mode = sync_only

SCHEMA = """
    CREATE TABLE event (
        id CHAR(32) PRIMARY KEY, code TEXT UNIQUE, seats INT NOT NULL CHECK (seats >= 0), token
    );
    CREATE TABLE booking (id INTEGER PRIMARY KEY, event REFERENCES event, seat);
    CREATE TABLE tally (year INT, kind TEXT, n INT, PRIMARY KEY (year, kind)) WITHOUT ROWID;
    CREATE TABLE visitor (id INTEGER PRIMARY KEY, email TEXT UNIQUE, n INT);
    CREATE TABLE job (id INTEGER PRIMARY KEY, owner);
    CREATE TABLE counter (n INT);
    CREATE TABLE refund (event);
    CREATE TRIGGER refunded AFTER INSERT ON refund BEGIN
        UPDATE event SET seats = seats + 1 WHERE id = new.event;
    END;
    CREATE TABLE page (id INTEGER PRIMARY KEY, title, edits INT DEFAULT 0);
    CREATE TABLE history (page);
    CREATE TRIGGER edited AFTER UPDATE OF title ON page BEGIN
        UPDATE page SET edits = edits + 1 WHERE id = new.id;
    END;
    CREATE TRIGGER created AFTER INSERT ON page BEGIN INSERT INTO history VALUES (new.id); END;
    INSERT INTO page (id) VALUES (1), (2);
    INSERT INTO event VALUES ('0a', 'A', 30, NULL), ('0b', 'B', 30, NULL);
    INSERT INTO job (id) VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9);
    INSERT INTO counter VALUES (0);
    INSERT INTO booking VALUES (1, '0a', 0);
"""
BOOK = "UPDATE event SET seats = seats - 1 WHERE id = '0a' AND seats > 0 RETURNING seats"
BOOK_B = BOOK.replace("0a", "0b")
ADD = "UPDATE event SET seats = seats + 1 WHERE id = '0a'"
ADD_B = ADD.replace("0a", "0b")
SEATS = "SELECT seats FROM event WHERE id = '0a'"
SEATS_B = SEATS.replace("0a", "0b")
EXISTS = "SELECT id FROM event WHERE id = '0a'"
VISIT = (
    "INSERT INTO visitor (email, n) VALUES ('ann', 1) "
    "ON CONFLICT (email) DO UPDATE SET n = n + 1 RETURNING n"
)
NEXT_JOB = "DELETE FROM job WHERE id = (SELECT min(id) FROM job) RETURNING id"
TOKEN = "UPDATE event SET seats = seats - 1, token = random() WHERE id = '0a' RETURNING seats"

HOT = {
    "returning": [BOOK],
    "row count": ["UPDATE job SET owner = 1 WHERE id = 1 AND owner IS NULL"],
    "composite upsert": [
        "INSERT INTO tally VALUES (2025, 'bill', 1) ON CONFLICT DO UPDATE SET n = n + 1 RETURNING n"
    ],
    "upsert by email": [VISIT],
    "read back": [ADD, SEATS],
    "read back by a unique column": [
        "UPDATE event SET seats = seats + 1 WHERE code = 'A'",
        "SELECT seats FROM event WHERE code = 'A'",
    ],
    "upsert of a missing row": [VISIT.removesuffix(" RETURNING n")],
    "read back by another column": [ADD, "SELECT seats FROM event WHERE code = 'A'"],
    "read back by a computed key": [ADD, "SELECT seats FROM event WHERE id = lower('0A')"],
    "read back in a join": [
        ADD,
        "SELECT seats FROM booking JOIN event ON event.id = booking.event WHERE booking.id = 1",
    ],
    "read back after a trigger": ["INSERT INTO refund VALUES ('0a')", SEATS],
    "read back after a search": [
        "UPDATE event SET seats = seats + 1 WHERE upper(id) = '0A'",
        "SELECT seats FROM event WHERE upper(id) = '0A'",
    ],
    "read back in a sum": [ADD, "SELECT sum(seats) FROM event"],
    "read back two rows": [ADD, ADD_B, SEATS_B, SEATS],
    "a table of one row": ["UPDATE counter SET n = n + 1", "SELECT n FROM counter"],
    "after a query": [EXISTS, BOOK],
    "read back after a query": [EXISTS, ADD, SEATS],
    "a list of keys": [
        "UPDATE event SET seats = seats - 1 WHERE id IN ('0a', '0b') RETURNING seats"
    ],
    "random value": [TOKEN],
    "random value, read back": [TOKEN.removesuffix(" RETURNING seats"), SEATS],
    "job queue": [NEXT_JOB],
    "claimed job": [
        "UPDATE job SET owner = 1 "
        "WHERE id = (SELECT id FROM job WHERE owner IS NULL ORDER BY id LIMIT 1) RETURNING id"
    ],
    "claimed job with a random value": [
        "UPDATE job SET owner = random() "
        "WHERE id = (SELECT min(id) FROM job WHERE owner IS NULL) RETURNING id"
    ],
    "upsert of a missing row without a rowid column": [
        "INSERT INTO event (id, seats) VALUES ('0c', 1) ON CONFLICT DO UPDATE SET seats = seats + 1"
    ],
    "savepoint": ["SAVEPOINT s", BOOK, "RELEASE s"],
}
each_hot = pytest.mark.parametrize("statements", HOT.values(), ids=HOT)


@pytest.fixture
def schema_script():
    return SCHEMA


@pytest.fixture(autouse=True)
def frozen_turns(monkeypatch):
    """Keep turns from expiring on a slow machine."""
    monkeypatch.setattr(row_turns, "monotonic", lambda: 0.0)


class Caller:
    """Stands for a thread."""


class Waits:
    """Simulates the waits for turns. Each sleep runs the next step, or else passes in no time."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        self.count = 0
        self.steps: list[Callable[[], object]] = []
        self.caller = None  # None stands for a new thread in each call
        waits = self

        class SimulatedWakeup(Wakeup):
            def wait(self, seconds):
                waits.count += 1
                assert waits.count < 100, "the wait does not end"
                if waits.steps:
                    waits.steps.pop(0)()
                if not self.done():
                    waits.now += seconds

        monkeypatch.setattr(row_turns, "Wakeup", SimulatedWakeup)
        monkeypatch.setattr(row_turns, "monotonic", lambda: self.now)
        monkeypatch.setattr(row_turns, "current_caller", lambda: self.caller or Caller())


@pytest.fixture
def waits(monkeypatch, frozen_turns, fake_clock):
    return Waits(monkeypatch)


@pytest.fixture
def holder(connect):
    return connect()


def run(connection, statements):
    """Return each statement's rows, or the row count of a write that returns none."""
    results = []
    for sql in statements:
        cursor = connection.execute(sql)
        if cursor.description:
            results.append(sorted(cursor.fetchall()))
        elif sql.startswith("UPDATE"):
            results.append(cursor.rowcount)
    return results


def in_sqlite(statements, times):
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SCHEMA)
        return [run(plain, statements) for _ in range(times)]


def queues_of(connection):
    return connection._session.database.row_queues.turns


class TestOrder:
    @pytest.mark.every_case
    @each_hot
    def test_second_writer_sees_the_commit_of_the_first(self, holder, client, waits, statements):
        holder.execute("BEGIN")
        client.execute("BEGIN")
        first = run(holder, statements)
        waits.steps = [holder.commit]
        second = run(client, statements)
        client.commit()

        assert [first, second] == in_sqlite(statements, 2)
        assert (waits.count, waits.now) == (1, 0)
        assert not queues_of(client)

    @pytest.mark.main
    @each_hot
    def test_no_thread_fails(self, connect, statements):
        connections = [connect() for _ in range(6)]
        barrier = Barrier(len(connections))

        def work(connection):
            barrier.wait(60)
            connection.execute("INSERT INTO booking (event) VALUES ('0b')")
            results = run(connection, statements)
            connection.commit()
            return results

        with ThreadPoolExecutor(len(connections)) as pool:
            results = list(pool.map(work, connections))
        assert sorted(results) == sorted(in_sqlite(statements, len(connections)))

    def test_row_is_checked_after_a_commit_that_needed_no_wait(self, holder, client, waits):
        client.execute(EXISTS)
        holder.execute(BOOK)
        holder.commit()

        assert query(client, BOOK) == [(28,)]
        client.commit()
        assert waits.count == 0

    def test_increment_waits_only_at_its_commit(self, holder, client, other, waits):
        holder.execute(BOOK)
        client.execute(ADD)
        assert waits.count == 0

        waits.steps = [holder.commit]
        client.commit()
        assert waits.count == 1
        assert query(other, SEATS) == [(30,)]

    def test_returning_waits_for_an_earlier_increment(self, holder, client, waits):
        holder.execute(ADD)
        waits.steps = [holder.commit]
        assert query(client, BOOK) == [(30,)]

    def test_older_writer_waits_for_one_that_has_seen_the_row(self, holder, client, waits):
        client.execute(ADD_B)
        holder.execute(BOOK)
        waits.steps = [holder.commit]
        assert query(client, BOOK) == [(28,)]

    def test_increments_in_crossed_order_are_no_deadlock(self, holder, client, waits):
        holder.execute(ADD)
        run(client, [ADD_B, ADD])
        assert run(holder, [ADD_B, SEATS, SEATS_B]) == [1, [(31,)], [(31,)]]
        assert waits.count == 0

        waits.steps = [holder.commit]
        assert run(client, [SEATS, SEATS_B]) == [[(32,)], [(32,)]]
        client.commit()

    def test_one_that_has_seen_a_row_overtakes_an_increment(self, holder, client, waits):
        holder.execute(ADD)
        run(client, [ADD, ADD_B, SEATS_B, SEATS])
        assert waits.count == 0

        waits.steps = [client.commit]
        assert run(holder, [ADD_B, SEATS_B, SEATS]) == [1, [(32,)], [(32,)]]
        holder.commit()

    @pytest.mark.main
    @pytest.mark.parametrize("tail", ["", " RETURNING seats"])
    def test_select_then_update_loses_no_update(self, holder, client, other, waits, tail):
        [(seats,)] = query(client, SEATS)
        holder.execute(BOOK)
        waits.steps = [holder.commit]

        with pytest.raises(SerializationError) as raised:
            run(client, [f"UPDATE event SET seats = {seats - 5} WHERE id = '0a'{tail}", "COMMIT"])
        assert "IMMEDIATE" not in str(raised.value)
        assert query(other, SEATS) == [(29,)]
        assert not queues_of(client)

    @pytest.mark.every_case
    @pytest.mark.parametrize(
        ("first", "second"),
        [
            (BOOK, BOOK_B),
            (TOKEN, TOKEN.replace("0a", "0b")),
            (VISIT, VISIT.replace("ann", "bob")),
            (ADD, ADD),
            (BOOK, "INSERT INTO booking (event) VALUES ('0a')"),
            (BOOK, "INSERT INTO event VALUES ('0a', 'A', 1, 1) ON CONFLICT DO NOTHING"),
            (BOOK, SEATS),
            ("DELETE FROM job WHERE id + 0 = 1", "DELETE FROM job WHERE id + 0 = 2"),
        ],
    )
    def test_other_work_does_not_wait(self, holder, client, waits, first, second):
        holder.execute(first)
        client.execute(second)
        client.commit()
        assert waits.count == 0

    def test_queries_of_other_rows_do_not_wait(self, holder, client, waits):
        holder.execute(BOOK)
        holder.execute("UPDATE page SET edits = 5 WHERE id = 1 RETURNING edits")
        holder.execute("UPDATE history SET page = 0 RETURNING page")

        for statements in [
            [ADD, "INSERT INTO counter VALUES (1)", "SELECT * FROM counter"],
            [ADD, "INSERT INTO event (id, seats) VALUES ('0c', 1)", SEATS.replace("0a", "0c")],
            ["UPDATE page SET title = 'new' WHERE id = 2", "SELECT edits FROM page WHERE id = 1"],
            ["INSERT INTO page (id) VALUES (3)", "SELECT count(*) FROM history"],
            ["INSERT INTO refund VALUES ('0b')", SEATS_B],
            ["UPDATE history SET page = 1 WHERE page + 0 = 2"],
        ]:
            run(client, statements)
            client.rollback()
            assert waits.count == 0, statements

    def test_join_waits_for_each_row_that_it_shows(self, holder, client, waits):
        holder.execute(BOOK)
        run(client, ["UPDATE job SET owner = 'A' WHERE id = 1", ADD])
        waits.steps = [holder.commit]

        join = "SELECT seats FROM job JOIN event ON code = owner WHERE job.id = 1"
        assert query(client, join) == [(30,)]

    def test_batch_queues_for_each_of_its_rows(self, holder, client, waits):
        add = "UPDATE event SET seats = seats + 1 WHERE code = ?"
        holder.executemany(add, [["B"], ["A"]])
        waits.steps = [holder.commit]
        assert query(client, f"{add} RETURNING seats", "A") == [(32,)]

    def test_write_to_many_rows_takes_no_turn(self, holder, client, waits):
        holder.execute(
            "INSERT INTO event VALUES ('1', '1', 1, NULL) ON CONFLICT DO UPDATE SET seats = 1"
        )
        keys = ", ".join(f"'{number}'" for number in range(17))
        for sql in [
            f"UPDATE event SET seats = 1 WHERE id IN ({keys}) RETURNING seats",
            f"UPDATE event SET seats = 1 WHERE code IN ({keys}) RETURNING seats",
            f"UPDATE event SET token = random() WHERE id IN ({keys})",
        ]:
            client.execute(sql)
            assert waits.count == 0, sql
            client.rollback()

    def test_only_the_database_lock_replaces_a_turn(self, client):
        run(client, ["BEGIN IMMEDIATE", BOOK_B, TOKEN])
        assert not queues_of(client)
        client.rollback()

        run(client, [f"{SEATS_B} FOR UPDATE", BOOK])
        assert queues_of(client)


class TestHopelessWaits:
    def test_idle_holder_is_overtaken_after_two_seconds(self, holder, client, waits):
        holder.execute(BOOK)
        waits.now = 0.5
        holder.execute(SEATS_B)  # a quick statement does not extend the turn
        assert query(client, BOOK) == [(29,)]
        assert waits.now == 2

        client.commit()
        with pytest.raises(SerializationError):
            holder.commit()

    def test_own_thread_gets_a_short_wait(self, holder, client, waits):
        waits.caller = Caller()
        holder.execute(BOOK)
        client.execute(BOOK)
        assert waits.now == pytest.approx(0.2)

    @pytest.mark.parametrize("timeout", [0, 0.5])
    def test_lock_timeout_ends_the_wait_without_an_error(self, holder, connect, waits, timeout):
        holder.execute(BOOK)
        assert query(connect(lock_timeout=timeout), BOOK) == [(29,)]
        assert waits.now == timeout

    def test_increment_that_waits_for_a_lock_does_not_stop_its_holder(self, holder, client, waits):
        holder.execute(ADD)
        client.execute(ADD)

        def wait_for_lock():
            assert query(client, SEATS) == [(31,)]
            yield from ()

        list(holder._session.transaction.turn_policy.turn.stand_back(wait_for_lock()))
        assert waits.count == 0

    def test_forgotten_commit_counts_as_a_change(self, holder, client, waits, monkeypatch):
        monkeypatch.setattr(row_turns, "_REMEMBERED_ROWS", 0)
        client.execute(EXISTS)
        for sql in BOOK, BOOK_B:
            holder.execute(sql)
            holder.commit()

        assert query(client, BOOK) == [(28,)]
        client.commit()

    def test_deadlock_ends_at_once(self, holder, client, waits):
        holder.execute(BOOK)
        client.execute(BOOK_B)
        waits.steps = [lambda: (holder.execute(BOOK_B), holder.commit())]

        with pytest.raises(SerializationError):
            run(client, [BOOK, "COMMIT"])
        assert (waits.count, waits.now) == (1, 0)

    def test_holder_of_a_requested_lock_does_not_wait(self, holder, client, waits):
        holder.execute(BOOK)
        client.execute(f"{SEATS_B} FOR UPDATE")
        client.execute(BOOK)
        assert waits.count == 0

    def test_thread_that_has_locked_the_database_does_not_wait(
        self, connect, holder, client, waits
    ):
        holder.execute(BOOK)
        connect().execute("BEGIN IMMEDIATE")
        client.execute(BOOK)
        assert waits.count == 0

    @nodes_only
    def test_slow_statement_extends_the_turn(self, holder, client, waits):
        holder.execute(BOOK)
        requests = count_requests(holder)
        requests.before = lambda _: setattr(waits, "now", max(waits.now, 5))  # an election
        holder.execute(SEATS_B)

        client.execute(BOOK)
        assert waits.now == 7

    @nodes_only
    @pytest.mark.parametrize("is_commit", [False, True], ids=["statement", "commit"])
    def test_turn_expires_later_during_a_call(self, holder, connect, waits, is_commit):
        waiter = connect(lock_timeout=60)
        holder.execute(BOOK)
        requests = count_requests(holder)

        def wait_meanwhile(_):
            requests.before = lambda _: None
            waiter.execute(BOOK)

        requests.before = wait_meanwhile
        if is_commit:
            holder.commit()
        else:
            holder.execute(SEATS_B)
        assert waits.now == 9


class TestNothingStaysBehind:
    @pytest.mark.every_case
    @pytest.mark.parametrize("end", ["rollback", "close"])
    @pytest.mark.filterwarnings("ignore::pyrqlite.UncommittedWarning")
    def test_end_wakes_the_waiter(self, holder, client, waits, end):
        holder.execute(BOOK)
        waits.steps = [getattr(holder, end)]
        assert query(client, BOOK) == [(29,)]
        assert (waits.count, waits.now) == (1, 0)

    @nodes_only
    def test_dropped_connection_wakes_the_waiter(self, server, client, waits):
        dropped = [pyrqlite.connect(server.url)]
        dropped[0].execute(BOOK)
        waits.steps = [lambda: (dropped.clear(), gc.collect())]

        with pytest.warns(UncommittedWarning):
            client.execute(BOOK)
        assert (waits.count, waits.now) == (1, 0)
        client.commit()
        assert not queues_of(client)

    def test_failed_statement(self, holder, client, waits):
        holder.execute(BOOK_B)
        with pytest.raises(IntegrityError):
            holder.execute("UPDATE event SET seats = -1 WHERE id = '0a' RETURNING seats")

        client.execute(BOOK)
        assert waits.count == 0
        client.execute(BOOK_B)
        assert waits.count == 1

    @nodes_only
    def test_conflict_frees_the_rows_before_the_rollback(self, connect, client):
        run(client, ["BEGIN", BOOK])
        connect(process=1, autocommit=True).execute(ADD)
        with pytest.raises(SerializationError):
            client.execute("SELECT * FROM job")
        assert not queues_of(client)

        client.rollback()
        assert measure(lambda: connect().execute(BOOK)).entries > 0  # it has met a rival

    def test_write_that_changes_nothing(self, holder):
        holder.execute("UPDATE event SET seats = 0 WHERE id = '0a' AND seats > 99")
        assert not queues_of(holder)

    def test_rollback_to_gives_up_only_the_later_rows(self, holder, client, waits):
        run(holder, [BOOK_B, "SAVEPOINT s", BOOK])
        waits.steps = [lambda: holder.execute("ROLLBACK TO s"), holder.rollback]

        client.execute(BOOK)
        assert (waits.count, waits.now) == (1, 0)
        client.execute(BOOK_B)
        assert (waits.count, waits.now) == (2, 0)

    def test_write_after_rollback_to_queues_again(self, holder, client, waits):
        run(holder, ["BEGIN", "SAVEPOINT s", BOOK, "ROLLBACK TO s", BOOK])
        waits.steps = [holder.commit]
        assert query(client, BOOK) == [(28,)]

    def test_interrupted_wait(self, holder, client, waits):
        def interrupt():
            raise KeyboardInterrupt

        holder.execute(BOOK)
        waits.steps = [interrupt]
        with pytest.raises(KeyboardInterrupt):
            client.execute(BOOK)
        holder.commit()
        assert not queues_of(client)

    @pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
    def test_child_does_not_wait_for_its_parent(self, holder):
        holder.execute(BOOK)
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if child == 0:
            os._exit(len(queues_of(holder)))

        assert os.waitpid(child, 0)[1] == 0
        assert queues_of(holder)


class TestCost:
    @staticmethod
    def cost_of(connection, statements):
        cost = measure(lambda: (run(connection, statements), connection.commit()))
        return len(cost.requests), cost.entries

    def test_commits_of_other_rows_add_no_request(self, holder, client, waits):
        client.execute(ADD)
        holder.execute(BOOK_B)
        holder.commit()
        assert self.cost_of(client, [SEATS]) == (1, 1)

    @pytest.mark.parametrize("statements", [[BOOK], [ADD, SEATS]], ids=["returning", "read back"])
    def test_conflict_makes_the_next_runs_lock(
        self, connect, client, waits, monkeypatch, statements
    ):
        monkeypatch.setattr(row_turns, "_LOCKED_RUNS", 2)
        rival = connect(process=1, autocommit=True)
        run(client, statements)
        rival.execute(ADD)
        with pytest.raises(SerializationError):
            client.commit()

        # The first lock also creates the table of locks.
        entries = [self.cost_of(connect(), statements)[1] for _ in range(4)]
        assert entries[0] > 1
        assert entries[1:] == [2, 1, 1]

    def test_commit_that_finds_a_waiter_makes_the_next_run_lock(self, connect, client, waits):
        run(client, ["BEGIN IMMEDIATE", "COMMIT"])  # creates the table of locks
        client._session.database.expire_schema()
        rival = connect(process=1)
        client.execute(BOOK)
        rival._session.database.row_queues.record_rival(BOOK)
        rival.execute(BOOK)
        client.commit()
        rival.rollback()

        assert self.cost_of(connect(), [BOOK])[1] == 2

    def test_row_that_was_seen_is_not_fetched_again(self, holder, client, waits):
        client.execute(EXISTS)
        run(holder, [BOOK, "COMMIT"])
        client.execute(BOOK)
        assert measure(lambda: run(client, [SEATS, BOOK])).requests == []

    def test_conflict_makes_no_blind_write_lock(self, connect, client, waits):
        run(client, [ADD_B, BOOK])
        connect(process=1, autocommit=True).execute(ADD)
        with pytest.raises(SerializationError):
            client.commit()
        assert self.cost_of(connect(), [ADD_B])[1] == 1

    def test_no_optional_lock_follows_a_seen_row(self, client, waits):
        client._session.database.row_queues.record_rival(BOOK)
        assert self.cost_of(client, [BOOK_B, BOOK])[1] == 1

    @pytest.mark.parametrize("earlier", [EXISTS, ADD_B])
    def test_optional_lock_shows_the_rivals_commit(self, connect, client, waits, earlier):
        client._session.database.row_queues.record_rival(BOOK)
        run(client, [earlier, EXISTS])
        connect(process=1, autocommit=True).execute(ADD)

        assert query(client, BOOK) == [(30,)]
        client.commit()

    def test_write_computed_from_a_query_takes_no_lock(self, connect, client, waits):
        versioned = "UPDATE event SET seats = 29 WHERE id = '0a' AND seats = 30"
        client._session.database.row_queues.record_rival(versioned)
        assert self.cost_of(client, ["SELECT * FROM event WHERE id = '0a'", versioned])[1] == 1


@nodes_only
@pytest.mark.usefixtures("connect")
class TestTasks:
    @pytest.mark.main
    def test_no_task_fails(self, server):
        async def book():
            async with await aio.connect(server.url) as connection:
                cursor = await connection.execute(BOOK)
                [(seats,)] = await cursor.fetchall()
                await connection.execute("INSERT INTO booking (seat) VALUES (?)", [seats])
                await connection.commit()
                return seats

        async def main():
            return await asyncio.gather(*(book() for _ in range(8)))

        assert sorted(asyncio.run(main())) == list(range(22, 30))

    def test_cancelled_waiter_leaves_the_queue(self, server):
        async def main():
            async with (
                await aio.connect(server.url) as holder,
                await aio.connect(server.url) as waiter,
            ):
                await holder.execute(BOOK)
                [name] = queues_of(holder)
                task = asyncio.ensure_future(waiter.execute(BOOK))
                while len(queues_of(holder)[name]) == 1:
                    await asyncio.sleep(0)

                task.cancel()
                await asyncio.wait([task])
                assert task.cancelled()
                assert len(queues_of(holder)[name]) == 1

        asyncio.run(main())
