"""A slow statement stays in the sandbox, where it can be stopped."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import count
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, SerializationError, aio, sqlite3
from pyrqlite._runtime import fork_safety
from pyrqlite._sandbox import callbacks, transaction_sandbox
from pyrqlite._transaction.log import digest
from pyrqlite._transaction.workspace import statement_watch, workspace
from pyrqlite._transaction.workspace.statement_watch import StatementWatch
from pyrqlite._transport.sans_io import Request
from pyrqlite._transport.wakeup import Wakeup
from pyrqlite.events import Call
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import SYNC
from tests.support.meter import record_requests
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

FIRST_WRITE = "UPDATE t SET a = 0 WHERE id = 1"
PAIRS = "FROM t, t AS rival WHERE rival.a > t.a"
PAIR_COUNT = 300 * 299 // 2
QUERY = f"SELECT count(*) {PAIRS}"
WRITE = f"UPDATE t SET a = ({QUERY}) WHERE id = 2"
PRINTF = "SELECT printf(?, ?) FROM t WHERE id = 1"
each_statement = pytest.mark.parametrize("sql", [QUERY, WRITE], ids=["query", "write"])


@pytest.fixture(autouse=True)
def _rows(other: Connection) -> None:
    other.executemany("INSERT INTO t VALUES (?, ?, '{}')", [(n, n) for n in range(1, 301)])


@pytest.fixture
def _in_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statement_watch, "_SECONDS_IN_LOOP", 0)


def reasons(calls: list[Call]) -> list[str]:
    return [reason for call in calls for reason in call.dry_runs]


def stored(connection: Connection) -> list[int]:
    return [a for (a,) in connection.execute("SELECT a FROM t WHERE id < 3")]


@contextmanager
def while_running(action: Callable[[], object]) -> Iterator[None]:
    """Call `action` whenever a statement in the sandbox reports progress."""
    check = StatementWatch.check

    def act_and_check(watch: StatementWatch) -> None:
        action()
        check(watch)

    with mock.patch.object(StatementWatch, "check", act_and_check):
        yield


def test_slow_write_needs_no_dry_run(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    triples = "SELECT count(*) FROM t x, t y, t z WHERE z.id <= 20 AND x.a + y.a + z.a > 0"
    client.execute(f"UPDATE t SET a = ({triples}) WHERE id = 2")
    client.commit()
    assert stored(other) == [1, 1_800_000]
    assert reasons(calls) == []


@each_statement
@pytest.mark.parametrize("option", ["timeout", "deadline"])
def test_time_limit_stops_statement_and_keeps_transaction(
    connect: Connect, other: Connection, calls: list[Call], sql: str, option: str
) -> None:
    connection = connect(**{"timeout": None, option: 600})
    connection.execute(FIRST_WRITE)

    times = count(time.monotonic(), 1000)
    clock = mock.patch.object(statement_watch, "monotonic", side_effect=times)
    with clock, pytest.raises(OperationalError, match=f"on the client.*`{option}`"):
        connection.execute(sql)

    assert connection.execute(QUERY).fetchone() == (PAIR_COUNT,)
    connection.commit()
    assert stored(other) == [0, 2]
    assert reasons(calls) == []


@pytest.mark.parametrize(("sql", "expected"), [(QUERY, [0, 2]), (WRITE, [1, 2])])
def test_interrupt_rolls_back_only_for_a_write(
    server: RunningServer, sql: str, expected: list[int]
) -> None:
    with closing(sqlite3.connect(server.url)) as connection:
        connection.execute(FIRST_WRITE)
        with (
            while_running(connection.interrupt),
            pytest.raises(OperationalError, match=r"^interrupted"),
        ):
            connection.execute(sql)

        connection.commit()
        assert stored(connection) == expected


def test_close_stops_statement(server: RunningServer, other: Connection) -> None:
    connection = pyrqlite.connect(server.url)
    checks = []

    def close_in_thread() -> None:
        thread = threading.Thread(target=connection.close)
        thread.start()
        thread.join()
        checks.append(thread)

    with while_running(close_in_thread), pytest.raises(pyrqlite.Error, match="closed"):
        connection.execute(WRITE)
    assert len(checks) == 1
    assert stored(other) == [1, 2]


@each_statement
def test_ctrl_c(server: RunningServer, calls: list[Call], sql: str) -> None:
    with closing(pyrqlite.connect(server.url)) as connection:
        connection.execute(FIRST_WRITE)
        with (
            while_running(mock.Mock(side_effect=KeyboardInterrupt)),
            pytest.raises(KeyboardInterrupt),
        ):
            connection.execute(sql)

        connection.rollback()
        assert stored(connection) == [1, 2]
    assert reasons(calls) == []


@pytest.mark.usefixtures("_in_thread")
def test_statements_move_to_a_thread(
    server: RunningServer, other: Connection, calls: list[Call]
) -> None:
    threads = set()

    async def main() -> None:
        async with aio.connect(server.url) as connection:
            await connection.execute(FIRST_WRITE)
            cursor = await connection.execute(QUERY)
            assert await cursor.fetchone() == (PAIR_COUNT,)
            for number in range(6):
                await connection.execute(f"UPDATE t SET b = ({QUERY}) + {number} WHERE id = 2")
            await connection.execute(WRITE)

    with while_running(lambda: threads.add(threading.current_thread().name)):
        asyncio.run(main())
    assert "pyrqlite statement" in threads
    assert stored(other) == [0, PAIR_COUNT]
    assert reasons(calls) == []


@each_statement
@pytest.mark.usefixtures("_in_thread")
def test_transaction_continues_beside_a_cancelled_thread(
    server: RunningServer, other: Connection, sql: str
) -> None:
    is_running = threading.Event()
    may_continue = threading.Event()
    checks = []

    def hold_thread() -> None:
        if threading.current_thread().name == "pyrqlite statement":
            checks.append(threading.current_thread())
            is_running.set()
            may_continue.wait(60)

    async def main() -> None:
        async with aio.connect(server.url) as connection:
            await connection.execute(FIRST_WRITE)
            task = asyncio.ensure_future(connection.execute(sql))
            assert await asyncio.to_thread(is_running.wait, 60)

            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            cursor = await connection.execute("UPDATE t SET a = a + 5 WHERE id < 3 RETURNING a")
            assert await cursor.fetchall() == [(5,), (7,)]

    with while_running(hold_thread):
        asyncio.run(main())
        may_continue.set()
        checks[0].join()
    assert len(checks) == 1, "the thread has stopped at once"
    assert stored(other) == [5, 7]


@pytest.mark.usefixtures("_in_thread")
def test_timeout_ends_the_wait_for_a_thread_that_reports_no_progress(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_continue = threading.Event()

    def hold_thread() -> None:
        if threading.current_thread().name == "pyrqlite statement":
            monkeypatch.setattr(statement_watch, "monotonic", lambda: time.monotonic() + 1000)
            assert may_continue.wait(60)

    async def main() -> None:
        async with aio.connect(server.url) as connection:
            await connection.execute(FIRST_WRITE)
            with pytest.raises(OperationalError, match="timed out after 60 s on the client"):
                await connection.execute(QUERY)

    with while_running(hold_thread):
        asyncio.run(main())
        may_continue.set()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("loop_cpu", "thread_cpu", "pauses"),
    [(0.125, 0.125, []), (0.125, 0, [0.125]), (9, 0, [0.25])],
    ids=["equal shares", "starved thread", "long turn"],
)
def test_busy_loop_pauses_for_the_thread(
    client: Connection, loop_cpu: float, thread_cpu: float, pauses: list[float]
) -> None:
    watch = StatementWatch(client._session, timeout=None)
    has_checked = threading.Event()
    may_end = threading.Event()

    def statement() -> None:
        watch.check()
        has_checked.set()
        may_end.wait(60)

    cpu_times = [0, thread_cpu, loop_cpu]
    with (
        mock.patch.object(statement_watch, "thread_time", side_effect=cpu_times),
        mock.patch.object(Wakeup, "wait") as wait,
        closing(watch.in_thread(statement)) as flow,
    ):
        next(flow)
        assert has_checked.wait(60)
        next(flow)

    may_end.set()
    assert [call.args[0] for call in wait.call_args_list] == pauses


def test_statement_pauses_for_a_fork(server: RunningServer) -> None:
    has_forked: list[bool] = []
    seen: list[bool] = []

    def fork() -> None:
        fork_safety._stop_threads()
        has_forked.append(True)
        fork_safety._resume_threads()

    def start_fork() -> None:
        barrier = fork_safety._thread.barrier
        assert barrier is not None
        if not seen:
            thread.start()
            wait_until(lambda: barrier.is_awaited, what="a waiting fork")
        seen.append(bool(has_forked))

    thread = threading.Thread(target=fork)
    with pyrqlite.connect(server.url) as connection:
        connection.execute(FIRST_WRITE)
        with while_running(start_fork):
            assert connection.execute(QUERY).fetchone() == (PAIR_COUNT,)

    thread.join()
    assert seen[:2] == [False, True]


def test_many_guarded_calls_leave_the_sandbox(
    client: Connection, calls: list[Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "_MAX_CHECKED_CALLS", 100)
    client.execute(FIRST_WRITE)
    assert client.execute("SELECT max(printf('%s', b, a)) FROM t").fetchall() == [("{}",)]
    assert reasons(calls) == ["it takes too long in the sandbox"]


def test_very_many_repeated_calls_leave_the_sandbox(
    client: Connection, calls: list[Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A remembered call still takes several times as long as on a node."""
    monkeypatch.setattr(callbacks, "_MAX_CALLS_WITH_REPEATS", 1000)
    client.execute(FIRST_WRITE)

    pairs = "SELECT count(*) FROM t, t AS u WHERE printf('%d', t.a % 2 + u.a % 2) = '3'"
    assert client.execute(pairs).fetchall() == [(0,)]
    assert reasons(calls) == ["it takes too long in the sandbox"]


def test_limit_on_calls_applies_to_each_statement(
    client: Connection, calls: list[Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "_MAX_CALLS_WITH_REPEATS", 400)
    client.execute(FIRST_WRITE)

    for template in ("%d", "%s"):
        assert query(client, "SELECT count(printf(?, a)) FROM t", template) == [(300,)]
    assert reasons(calls) == []


def test_repeated_guarded_calls_are_evaluated_once(client: Connection, calls: list[Call]) -> None:
    client.execute(FIRST_WRITE)

    report = """
        WITH days(day) AS (SELECT ? UNION ALL SELECT date(day, '+1 day') FROM days LIMIT 3)
        SELECT day, (SELECT count(*) FROM t WHERE date(a * 1000, 'unixepoch') = day) FROM days;
    """
    with mock.patch.object(callbacks, "_call", wraps=callbacks._call) as call:
        rows = client.execute(report, ["1970-01-01"]).fetchall()

    assert rows == [("1970-01-01", 86), ("1970-01-02", 86), ("1970-01-03", 87)]
    assert call.call_count <= 303
    assert reasons(calls) == []
    texts = client.execute("SELECT printf('%s', a), printf('%s', a + 0.0) FROM t WHERE id = 2")
    assert texts.fetchone() == ("2", "2.0")


def test_guarded_calls_are_remembered_until_the_transaction_ends(
    client: Connection, other: Connection
) -> None:
    report = "SELECT max(date(a, 'unixepoch')) FROM t"
    client.execute(FIRST_WRITE)
    client.execute(report)
    other.execute("UPDATE t SET a = 1000 WHERE id = 9")

    with mock.patch.object(callbacks, "_call", wraps=callbacks._call) as call:
        client.commit()
        assert call.call_count == 1

        client.execute(FIRST_WRITE)
        client.execute(report)
        assert call.call_count == 1 + 300


def test_number_of_remembered_calls_is_limited(
    client: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "_MAX_CALLS", 3)
    client.execute(FIRST_WRITE)

    with mock.patch.object(callbacks, "_call", wraps=callbacks._call) as call:
        for number in (1, 2, 3, 1, 4, 5, 4, 1):
            assert query(client, PRINTF, "%d", number) == [(str(number),)]

    evaluated = [made.args[-1] for made in call.call_args_list]
    assert evaluated == [("%d", number) for number in (1, 2, 3, 4, 5, 1)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("template", "value", "evaluations"),
    [("%s", "x", 1), ("%.1s", "x" * 300, 2), ("%300s", "x", 2)],
    ids=["small", "large argument", "large result"],
)
@pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
def test_only_small_calls_are_remembered(
    client: Connection, template: str, value: str, evaluations: int
) -> None:
    client.execute(FIRST_WRITE)

    with mock.patch.object(callbacks, "_call", wraps=callbacks._call) as call:
        for _ in range(2):
            assert query(client, PRINTF, template, value) == [(template % value,)]
    assert call.call_count == evaluations


@pytest.mark.every_case
@pytest.mark.parametrize(("seconds", "rejections"), [(0, 10), (0.5, 2)], ids=["quick", "slow"])
@pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
def test_commit_of_a_slow_query_on_a_small_table_locks_early(
    client: Connection,
    other: Connection,
    fake_clock: FakeClock,
    monkeypatch: pytest.MonkeyPatch,
    seconds: float,
    rejections: int,
) -> None:
    client.execute(FIRST_WRITE)
    with while_running(lambda: fake_clock.advance(seconds)):
        client.execute(QUERY)
    transaction = client._transaction
    assert transaction is not None

    def interfere(request: Request) -> None:
        if FIRST_WRITE.encode() in (request.body or b"") and not transaction.lock.has_database:
            other.execute("UPDATE t SET b = b || ' ' WHERE id = 9")

    record_requests(monkeypatch, interfere)
    client.commit()
    assert other.execute("SELECT b FROM t WHERE id = 9").fetchone() == ("{}" + " " * rejections,)


def test_recursion_that_an_own_write_makes_slow_never_leaves(
    client: Connection, calls: list[Call], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "_MAX_CHECKED_CALLS", 100)
    client.execute("UPDATE t SET a = 1000000 WHERE id = 1")

    countdown = """
        WITH s(n) AS (SELECT a FROM t WHERE id = 1 UNION ALL SELECT n - 1 FROM s WHERE n > 0)
        SELECT max(printf('%d', n)) FROM s
    """
    # The timeout comes long after the limit on calls, but before the query ends.
    times = count(time.monotonic(), 1)
    clock = mock.patch.object(statement_watch, "monotonic", side_effect=times)
    message = "timed out after 60 s on the client.* before the transaction's first write"
    with clock, pytest.raises(OperationalError, match=message):
        client.execute(countdown)

    client.commit()
    assert reasons(calls) == []


@pytest.mark.parametrize("sql", [f"SELECT * {PAIRS}", "SELECT zeroblob(20000) FROM t"])
def test_huge_result_is_stopped(
    client: Connection, calls: list[Call], monkeypatch: pytest.MonkeyPatch, sql: str
) -> None:
    monkeypatch.setattr(transaction_sandbox, "_MAX_RESULT_BYTES", 5_000_000)
    client.execute(FIRST_WRITE)
    with pytest.raises(OperationalError, match="its result takes more than"):
        client.execute(sql)

    assert len(client.execute(f"SELECT t.a {PAIRS}").fetchall()) == PAIR_COUNT
    client.commit()
    assert reasons(calls) == []


@pytest.mark.parametrize("order", ["", "ORDER BY a"])
def test_large_result_is_validated(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch, order: str
) -> None:
    monkeypatch.setattr(workspace, "_MAX_BYTES_HASHED_AT_ONCE", 100)
    monkeypatch.setattr(digest, "_BYTES_PER_STEP", 7000)

    def commit_after(change: str) -> None:
        client.execute(FIRST_WRITE)
        client.execute(f"SELECT a FROM t {order}")
        other.execute(change)
        client.commit()

    commit_after("UPDATE t SET a = 303 - a WHERE id IN (3, 300)")
    with pytest.raises(SerializationError):
        commit_after("UPDATE t SET a = 151 WHERE id = 150")
