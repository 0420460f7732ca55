"""SKIP LOCKED, NOWAIT and `lock(wait=False)` acquire only free locks; each job commits once."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import (
    Connection,
    OperationalError,
    PerformanceWarning,
    ProgrammingError,
    SerializationError,
)
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.system_tables import lock_tickets
from pyrqlite._plan.binding.system_table_names import QUEUE
from pyrqlite._transaction.statements import claim
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.rqlited import wait_until
from tests.support.waiting import PROCESSES, Clock, keep

io_mode = sync_only
NEW = "SELECT id FROM job WHERE state = 'new' ORDER BY id"
NEXT = f"{NEW} LIMIT 1 FOR UPDATE SKIP LOCKED"
ROW = "SELECT id FROM job WHERE id = ? FOR UPDATE"
FINISH = "UPDATE job SET state = 'done' WHERE id = ?"


@pytest.fixture(autouse=True)
def jobs(other: Connection, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A job table in which jobs 1 and 1025 share a conflict range. Heartbeats use `clock`."""
    monkeypatch.setattr(lock_tickets, "stamp", lambda: int(clock.now * 500) * 2)
    other.executescript("""
        CREATE TABLE job (id INTEGER PRIMARY KEY, state TEXT, kind INTEGER DEFAULT 7);
        CREATE INDEX job_state ON job (state);
        INSERT INTO job (id, state) VALUES (1, 'new'), (2, 'new'), (1025, 'new');
    """)


@pytest.fixture
def second_worker(connect: Connect) -> Connection:
    """A worker in another process."""
    return connect(process=1)


def before_ticket_request(connection: Connection, action: Callable[[], object]) -> None:
    """Call `action` once, after a claim has found its rows and before it requests its ticket."""
    due = [action]

    def before(request: Request) -> None:
        if due and "ORDER BY key" in repr(request.body):
            due.pop()()

    count_requests(connection).before = before


@PROCESSES
def test_workers_get_different_jobs_and_all_commit(
    process: int, client: Connection, connect: Connect, other: Connection
) -> None:
    workers = {1: client, 2: connect(process=process), 1025: connect(process=process)}
    for key, worker in workers.items():
        assert query(worker, NEXT) == [(key,)]
    assert query(other, NEXT) == []
    other.execute("INSERT INTO job (id, state) VALUES (0, 'new')")
    for key, worker in workers.items():
        worker.execute(FINISH, (key,))
        worker.commit()
    assert query(other, NEW) == [(0,)]
    assert query(other, f"SELECT * FROM {QUEUE}") == []


@pytest.mark.parametrize(
    ("sql", "values", "keys"),
    [
        (f"{NEW} for no key update of JOB skip locked;", (), [2, 1025]),
        (f"{NEW} FOR UPDATE SKIP LOCKED LIMIT ?", (1,), [2]),
        (f"{NEW} LIMIT ? OFFSET ? FOR UPDATE SKIP LOCKED", (5, 0), [2, 1025]),
        (f"{NEW} LIMIT 0 FOR UPDATE SKIP LOCKED", (), []),
        (f"{NEW} DESC LIMIT 2 FOR UPDATE NOWAIT", (), [1025, 2]),
        ("SELECT id FROM job ORDER BY 1 DESC LIMIT -1 FOR UPDATE SKIP LOCKED", (), [1025, 2]),
        (
            "SELECT id + :a AS n FROM job j WHERE n = 1 OR kind > :b -- why\n"
            "ORDER BY n + :a LIMIT :c FOR UPDATE OF j SKIP LOCKED",
            {"a": 0, "b": 1.5, "c": 1},
            [2],
        ),
        ("SELECT id FROM job WHERE id < min(3, unixepoch()) FOR UPDATE SKIP LOCKED", (), [2]),
    ],
)
def test_claim_query_forms(
    sql: str, values: Any, keys: list[int], client: Connection, second_worker: Connection
) -> None:
    query(client, ROW, 1)
    cursor = second_worker.execute(sql, values)
    assert [key for (key,) in cursor] == keys
    assert len(cursor.description or ()) == 1


@pytest.mark.parametrize(
    ("columns", "rows", "locked"),
    [
        ("a CHAR(32) PRIMARY KEY, b", [("0f", 0), ("it's", 0), ("é", 0)], ("0f", 0)),
        ("a TEXT COLLATE NOCASE PRIMARY KEY, b", [("A", 0), ("b", 0), ("c", 0)], ("a", 0)),
        ("a BLOB PRIMARY KEY, b", [(b"\0", 0), (b"a", 0), (b"\xff", 0)], (b"\0", 0)),
        ("a INT, b TEXT, PRIMARY KEY (b, a)", [(1, "x"), (1, "y"), (2, "x")], (1, "x")),
    ],
)
def test_claim_with_each_key_type(
    columns: str,
    rows: list[Any],
    locked: Any,
    client: Connection,
    second_worker: Connection,
    other: Connection,
) -> None:
    query(second_worker, NEW)  # its cached schema lacks the table
    second_worker.commit()
    other.execute(f"CREATE TABLE task ({columns})")
    other.executemany("INSERT INTO task VALUES (?, ?)", rows)
    assert query(client, "SELECT * FROM task WHERE a = ? AND b = ? FOR UPDATE", *locked) == rows[:1]
    assert (
        query(second_worker, "SELECT * FROM task ORDER BY a, b FOR UPDATE SKIP LOCKED") == rows[1:]
    )
    client.execute("DELETE FROM task WHERE a = ? AND b = ?", locked)
    second_worker.executemany("DELETE FROM task WHERE a = ? AND b = ?", rows[1:])
    client.commit()
    second_worker.commit()
    assert query(other, "SELECT * FROM task") == []


@pytest.mark.parametrize(("tables", "of"), [("job JOIN tag", ""), ("tag JOIN job", 'OF "job"')])
def test_a_join_locks_one_table(
    tables: str, of: str, client: Connection, second_worker: Connection, other: Connection
) -> None:
    other.executescript(
        "CREATE TABLE tag (id INTEGER PRIMARY KEY, kind); INSERT INTO tag VALUES (1, 7), (2, 7)"
    )
    sql = f"SELECT job.id, tag.id FROM {tables} USING (kind) ORDER BY 1, 2 LIMIT 2 FOR UPDATE {of} SKIP LOCKED"
    assert query(client, sql) == [(1, 1), (1, 2)]
    assert query(second_worker, sql) == [(2, 1), (2, 2)]


def test_for_update_of_leaves_other_tables_unlocked(
    client: Connection, second_worker: Connection
) -> None:
    query(client, "SELECT * FROM t, job FOR UPDATE OF t")
    assert query(second_worker, f"{ROW} NOWAIT", 1) == [(1,)]
    with pytest.raises(ProgrammingError, match="OF t: FROM has no such"):
        query(second_worker, f"{NEW} FOR UPDATE OF t")


def test_the_clause_of_a_subquery_is_dropped(other: Connection) -> None:
    sql = f"UPDATE job SET state = 'done' WHERE id IN ({NEXT}) RETURNING id"
    assert [query(other, sql) for _ in range(4)] == [[(1,)], [(2,)], [(1025,)], []]


def test_failed_claim_writes_no_raft_entry(client: Connection, second_worker: Connection) -> None:
    query(client, f"{NEW} FOR UPDATE NOWAIT")
    assert client.lock("report", wait=False)
    query(second_worker, NEXT)
    sent = count_requests(second_worker)
    assert query(second_worker, NEXT) == []
    with pytest.raises(OperationalError, match=r"^database is locked"):
        query(second_worker, f"{ROW} NOWAIT", 2)
    assert not second_worker.lock("report", wait=False)
    assert sent.paths == ["/db/query"] * 4
    assert client.lock("report", wait=False)
    client.rollback()
    assert second_worker.lock("report", wait=False)


def test_lock_request_is_idempotent(client: Connection, other: Connection) -> None:
    client.lock("b")
    for _ in range(2):
        wire_statements = lock_tickets.take_free(5, ["lock b", "lock c", "lock a"], 1, ())
        other._run(send_repeatable(other._session, wire_statements))
    assert query(other, f"SELECT name FROM {QUEUE} WHERE ticket = 5") == [("lock c",)]


def test_claim_query_is_not_in_raft_log(client: Connection) -> None:
    sent = count_requests(client)
    assert query(
        client, "SELECT id FROM job ORDER BY random(), id + 987654 LIMIT 1 FOR UPDATE SKIP LOCKED"
    )
    assert {request.path for request in sent.requests if "+ 987654" in repr(request.body)} == {
        "/db/query"
    }


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_a_silent_worker_loses_its_job(
    level: str, connect: Connect, second_worker: Connection, clock: Clock
) -> None:
    frozen = connect(isolation_level=level)
    assert query(frozen, NEXT) == [(1,)]
    frozen.execute(FINISH, (1,))
    clock.now += 2
    assert query(second_worker, NEXT) == [(1,)]
    second_worker.execute(FINISH, (1,))
    second_worker.commit()
    with pytest.raises(SerializationError):
        frozen.commit()


def test_non_blocking_locks_evict_dead_holders(
    client: Connection, second_worker: Connection, clock: Clock
) -> None:
    client.lock("report")
    query(client, ROW, 1)
    clock.now += 2
    assert second_worker.lock("report", wait=False)
    assert query(second_worker, f"{ROW} NOWAIT", 1) == [(1,)]


@pytest.mark.parametrize("by_name", [True, False])
def test_old_dead_locks_are_cleared_whatever_their_name(
    by_name: bool, client: Connection, second_worker: Connection, other: Connection, clock: Clock
) -> None:
    def remaining_after_an_attempt() -> list[str]:
        assert (
            second_worker.lock("unrelated", wait=False) if by_name else query(second_worker, NEXT)
        )
        second_worker.rollback()
        return [name for (name,) in query(other, f"SELECT name FROM {QUEUE} ORDER BY number")]

    client.lock("alive")
    dead = [lock_tickets.take(7, ["lock dead"]), lock_tickets.take(8, ["lock alive"])]
    other._run(send_repeatable(other._session, dead))
    clock.each_round = lambda: keep(client)
    clock.now = 599
    assert remaining_after_an_attempt() == ["lock alive", "lock dead", "lock alive"]
    clock.now = 86_400
    assert remaining_after_an_attempt() == ["lock alive"]


def test_clock_skew_does_not_evict_live_worker(
    client: Connection, second_worker: Connection, clock: Clock
) -> None:
    def send_heartbeat() -> None:
        assert clock.now < 1, "it was asked again"
        keep(client)

    clock.now = 3600
    query(client, NEXT)
    clock.now, clock.each_round = 0, send_heartbeat
    assert query(second_worker, NEXT) == [(2,)]
    clock.now, clock.each_round = 6, lambda: None
    assert query(second_worker, NEXT) == [(1,)]


@pytest.mark.parametrize("policy", ["SKIP LOCKED", "NOWAIT"])
def test_claim_moves_on_from_job_finished_meanwhile(
    policy: str, second_worker: Connection, other: Connection
) -> None:
    before_ticket_request(second_worker, lambda: other.execute(FINISH, (1,)))
    assert query(second_worker, f"{NEW} LIMIT 1 FOR UPDATE {policy}") == [(2,)]


def test_only_one_racing_worker_gets_the_job(client: Connection, second_worker: Connection) -> None:
    before_ticket_request(second_worker, lambda: query(client, NEXT))
    assert query(second_worker, NEXT) == [(2,)]


def test_failed_nowait_keeps_no_row_locked(client: Connection, second_worker: Connection) -> None:
    before_ticket_request(second_worker, lambda: query(client, ROW, 2))
    with pytest.raises(OperationalError, match="database is locked"):
        query(second_worker, f"{NEW} FOR UPDATE NOWAIT")
    assert query(client, NEXT) == [(1,)]


def test_nowait_notices_a_new_row_at_the_commit(client: Connection, other: Connection) -> None:
    query(client, f"{NEW} FOR UPDATE NOWAIT")
    client.execute(FINISH, (1,))
    other.execute("INSERT INTO job (state) VALUES ('new')")
    with pytest.raises(SerializationError):
        client.commit()


def test_claim_skips_thousands_of_locked_rows(
    client: Connection, second_worker: Connection, other: Connection
) -> None:
    other.executemany("REPLACE INTO job VALUES (?, 'new', 7)", [(n,) for n in range(2001)])
    assert len(query(client, f"{NEW} LIMIT 2000 FOR UPDATE SKIP LOCKED")) == 2000
    assert query(second_worker, NEXT) == [(2000,)]


def test_claim_sees_own_writes(client: Connection, other: Connection) -> None:
    client.execute("INSERT INTO job (id, state) VALUES (0, 'new')")
    for key in (0, 1, 2, 1025):
        assert query(client, NEXT) == query(client, NEXT) == [(key,)]
        client.execute(FINISH, (key,))
    assert query(client, NEXT) == []
    client.commit()
    assert query(other, NEW) == []


def test_nowait_waits_for_database_lock(
    client: Connection, second_worker: Connection, clock: Clock
) -> None:
    client.execute("BEGIN IMMEDIATE")
    client.execute(FINISH, (1,))
    clock.each_round = client.commit
    assert query(second_worker, f"{NEW} LIMIT 1 FOR UPDATE NOWAIT") == [(2,)]


def test_database_lock_holder_skips_locked_rows(
    client: Connection, second_worker: Connection
) -> None:
    query(client, NEXT)
    second_worker.execute("BEGIN IMMEDIATE")
    assert query(second_worker, NEXT) == [(2,)]
    assert client.lock("a", wait=False)
    assert second_worker.lock("b", wait=False)
    assert not second_worker.lock("a", wait=False)
    assert not client.lock("b", wait=False)


def test_a_claim_skips_the_rows_of_a_plain_lock(
    client: Connection, second_worker: Connection
) -> None:
    query(client, f"{NEW} LIMIT 2 FOR UPDATE")
    assert query(second_worker, NEXT) == [(1025,)]


def test_claims_and_table_locks_wait_for_each_other(
    client: Connection, second_worker: Connection, clock: Clock
) -> None:
    plain = "SELECT DISTINCT id FROM job ORDER BY id FOR UPDATE"
    query(client, NEXT)
    client.execute("DELETE FROM job WHERE id = 1")
    clock.each_round = client.commit
    assert query(second_worker, plain) == [(2,), (1025,)]
    second_worker.execute(FINISH, (2,))
    with pytest.raises(OperationalError, match="database is locked"):
        query(client, f"{NEW} FOR UPDATE NOWAIT")
    clock.each_round = second_worker.commit
    with pytest.warns(PerformanceWarning, match="lock on the whole table"):
        assert query(client, NEXT) == [(1025,)]


def test_a_table_that_is_locked_in_full_is_skipped(
    client: Connection, second_worker: Connection, clock: Clock
) -> None:
    query(client, "SELECT id FROM job FOR UPDATE")
    assert query(second_worker, NEXT) == []
    assert query(client, NEXT) == [(1,)]
    client.rollback()
    assert query(second_worker, NEXT) == [(1,)]
    assert clock.now == 0


def test_claim_does_not_wait_for_own_locks(client: Connection, clock: Clock) -> None:
    for sql in (NEXT, f"{NEW} FOR UPDATE", f"{NEW} FOR UPDATE NOWAIT"):
        assert query(client, sql)
    assert clock.now == 0


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT DISTINCT state FROM job", "DISTINCT"),
        ("SELECT count(*) FROM job", "aggregate"),
        ("SELECT rank() OVER (ORDER BY id) FROM job", "window"),
        (f"{NEW} LIMIT 1 OFFSET 1", "OFFSET"),
        (f"{NEW} LIMIT 1 + 1", "plain integer"),
        (f"WITH due AS ({NEW}) SELECT * FROM due", "WITH"),
        (f"SELECT * FROM ({NEW})", "primary key"),
        (NEW, "more than 2 rows"),
    ],
)
def test_claim_without_keys_waits_and_warns_once(
    sql: str,
    reason: str,
    client: Connection,
    second_worker: Connection,
    clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(claim, "MAX_KEY_VALUES", 2)
    query(client, f"{NEW} LIMIT 2 FOR UPDATE SKIP LOCKED")
    clock.each_round = client.commit
    with pytest.warns(PerformanceWarning, match=reason) as caught:
        results = [query(second_worker, f"{sql} FOR UPDATE SKIP LOCKED") for _ in range(2)]
    assert results == [query(client, sql)] * 2
    assert len(caught) == 1
    assert clock.now > 0


@pytest.mark.parametrize("sql", ["SELECT * FROM missing", "SELECT missing FROM job"])
def test_query_errors_propagate(sql: str, client: Connection) -> None:
    with pytest.raises(OperationalError, match=r"no such \w+: missing"):
        query(client, f"{sql} FOR UPDATE SKIP LOCKED")


def test_a_rewritten_query_keeps_its_clause(client: Connection, second_worker: Connection) -> None:
    query(client, NEXT)
    second_worker.execute("PRAGMA case_sensitive_like = ON")
    assert query(second_worker, NEXT.replace("=", "LIKE")) == [(2,)]


def test_claim_in_stream_and_script(
    client: Connection, second_worker: Connection, other: Connection
) -> None:
    other.executescript(f"DELETE FROM job WHERE id IN ({NEXT}); SELECT 1")
    query(client, NEXT)
    assert list(second_worker.cursor().stream(f"{NEW} FOR UPDATE SKIP LOCKED")) == [(1025,)]


def test_a_temp_table_and_a_null_key_warn(client: Connection, other: Connection) -> None:
    other.executescript("CREATE TABLE task (id TEXT PRIMARY KEY); INSERT INTO task VALUES (NULL)")
    with pytest.warns(PerformanceWarning, match="is NULL"):
        assert query(client, "SELECT * FROM task FOR UPDATE SKIP LOCKED") == [(None,)]
    client.execute("CREATE TEMP TABLE mine AS SELECT 2 AS id")
    with pytest.warns(PerformanceWarning, match="client-side table"):
        assert query(client, "SELECT id FROM job JOIN mine USING (id) FOR UPDATE NOWAIT") == [(2,)]


def test_claim_on_table_created_in_same_transaction(client: Connection) -> None:
    client.execute("BEGIN")
    client.execute("CREATE TABLE task (id INTEGER PRIMARY KEY)")
    assert query(client, "SELECT * FROM task FOR UPDATE SKIP LOCKED") == []
    client.execute("INSERT INTO task VALUES (4)")
    assert query(client, "SELECT * FROM task FOR UPDATE SKIP LOCKED") == [(4,)]
    client.commit()


def test_a_job_takes_two_reads_and_two_entries(client: Connection) -> None:
    sent = count_requests(client)
    for _ in range(3):
        sent.requests.clear()
        client.execute(FINISH, query(client, NEXT)[0])
        client.commit()
    assert [path == "/db/query" for path in sent.paths] == [True, False, True, False]


def test_claim_after_read_from_lagging_replica(
    connect: Connect, other: Connection, tmp_path: Path
) -> None:
    worker = connect(replica=tmp_path / "replica.db", process=1)
    sent = count_requests(worker)

    def reads_the_replica() -> bool:
        worker.rollback()
        worker.execute("BEGIN")
        sent.requests.clear()
        query(worker, "SELECT kind + 987654 FROM job WHERE id = 1025")
        return not any("+ 987654" in repr(request.body) for request in sent.requests)

    wait_until(reads_the_replica, what="a read from the replica")
    other.execute(FINISH, (1,))
    other.execute("UPDATE job SET kind = 8 WHERE id = 2")
    assert query(worker, NEXT) == [(2,)]
    assert query(worker, f"{FINISH} RETURNING kind", 2) == [(8,)]
    worker.commit()
