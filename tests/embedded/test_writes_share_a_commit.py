"""Group commit: concurrent writes share a commit without affecting each other's results."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import apsw
import pytest

from pyrqlite._protocol.error_mapping import is_sqlite_error
from rqlite_embedded.body import RequestStatement
from rqlite_embedded.database import EmbeddedDatabase
from rqlite_embedded.execution import StatementBatch, TransactionSql, run_executes
from rqlite_embedded.local import Handler
from rqlite_embedded.results import Result
from rqlite_embedded.service import Service
from rqlite_embedded.session import SqliteSession
from rqlite_embedded.status import NodeIdentity
from rqlite_embedded.writer import BUSY, OPEN_TRANSACTION, Job
from tests.embedded.api_client import ApiClient, Reply, in_process
from tests.embedded.processes import wait_until


class Crowd:
    """Sends requests while blocking the writer, so that they are all queued together."""

    def __init__(self, database: EmbeddedDatabase) -> None:
        self.database = database
        self.api: ApiClient = in_process(Handler(Service(database, NodeIdentity())))
        self.commits = 0

    def send(self, *requests: tuple[str, list[Any]]) -> list[Reply]:
        """Queue each (endpoint, statements) request in order, and return the replies."""
        with ThreadPoolExecutor(len(requests)) as pool:
            with self._held_up():
                futures = []
                for number, (endpoint, statements) in enumerate(requests, 1):
                    futures.append(pool.submit(self.api, "POST", endpoint, statements))
                    wait_until(lambda n=number: self.database.writer.waiting == n)  # type: ignore[misc]
            return [future.result() for future in futures]

    def run(self, job: Job) -> None:
        self.database.writer.wait(self.database.writer.submit(job))

    @contextmanager
    def _held_up(self) -> Iterator[None]:
        entered, released = threading.Event(), threading.Event()

        def hold(session: SqliteSession) -> None:
            session.connection.set_commit_hook(self._count)
            entered.set()
            released.wait()

        holder = threading.Thread(target=self.database.writer.exclusively, args=(hold,))
        holder.start()
        entered.wait()
        self.commits = 0
        yield
        released.set()
        holder.join()

    def _count(self) -> bool:
        self.commits += 1
        return False


@pytest.fixture
def crowd(tmp_path: Path) -> Iterator[Crowd]:
    database = EmbeddedDatabase(str(tmp_path / "db.sqlite"))
    crowd = Crowd(database)
    crowd.api.execute(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE)",
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)",
    )
    yield crowd
    database.close()


def insert(value: int, q: str = "") -> tuple[str, list[Any]]:
    return f"/db/execute?raft_index&{q}", [["INSERT INTO t(a) VALUES (?)", value]]


def errors(replies: list[Reply]) -> list[str | None]:
    return [reply.results[0].get("error") for reply in replies]


def test_concurrent_writes_share_one_commit(crowd: Crowd) -> None:
    replies = crowd.send(*[insert(n, "transaction" if n % 2 else "") for n in range(10)])
    assert crowd.commits == 1
    assert [reply.results[0]["last_insert_id"] for reply in replies] == list(range(1, 11))
    indexes = [reply.json["raft_index"] for reply in replies]
    assert indexes == list(range(indexes[0], indexes[0] + 10))
    assert crowd.api.column("SELECT a FROM t") == list(range(10))


def test_each_request_fails_alone(crowd: Crowd) -> None:
    replies = crowd.send(
        insert(1),
        ("/db/execute?transaction", ["INSERT INTO t(a) VALUES (2)", "INSERT INTO t(a) VALUES (1)"]),
        insert(3),
        ("/db/request?transaction", ["INSERT INTO t(a) VALUES (4)", "SELECT json('x')"]),
        ("/db/execute", ["INSERT INTO t(a) VALUES (5)", "INSERT INTO t(a) VALUES (1)"]),
        ("/db/request", ["INSERT INTO t(a) VALUES (6)", "SELECT group_concat(a) FROM t"]),
    )
    assert crowd.commits == 1
    assert replies[1].results[1] == {"error": "UNIQUE constraint failed: t.a"}
    assert replies[3].results[1] == {"error": "malformed JSON"}
    assert replies[5].results[1]["values"] == [["1,3,5,6"]]
    assert crowd.api.column("SELECT a FROM t") == [1, 3, 5, 6]


def test_rollback_affects_only_its_own_request(crowd: Crowd) -> None:
    crowd.api.execute(
        "CREATE TRIGGER r BEFORE INSERT ON t WHEN new.a < 0 BEGIN SELECT RAISE(ROLLBACK, 'no'); END"
    )
    replies = crowd.send(
        insert(1),
        insert(-1),
        ("/db/execute", ["INSERT OR ROLLBACK INTO t(a) VALUES (1)"]),
        insert(2),
    )
    assert errors(replies) == [None, "no", "UNIQUE constraint failed: t.a", None]
    assert crowd.commits == 2
    assert crowd.api.column("SELECT a FROM t") == [1, 2]


def test_foreign_keys_are_checked_per_request(crowd: Crowd) -> None:
    crowd.api.execute("PRAGMA foreign_keys=ON")
    child, parent = ["INSERT INTO c VALUES (7)"], ["INSERT INTO p VALUES (7)"]
    replies = crowd.send(("/db/execute", child), ("/db/execute", parent), ("/db/execute", child))
    assert errors(replies) == ["FOREIGN KEY constraint failed", None, None]
    together = ("/db/execute?transaction", ["INSERT INTO c VALUES (8)", "INSERT INTO p VALUES (8)"])
    assert errors(crowd.send(together, insert(1))) == [None, None]
    alone = crowd.send(("/db/execute?transaction", ["INSERT INTO c VALUES (9)"]), insert(2))
    assert alone[0].json == {"results": [], "error": "FOREIGN KEY constraint failed"}
    assert alone[1].results[0]["rows_affected"] == 1
    assert crowd.api.column("SELECT p FROM c") == [7, 8]


def test_ungroupable_statements_run_in_order(crowd: Crowd) -> None:
    replies = crowd.send(
        insert(1),
        ("/db/execute", ["VACUUM"]),
        ("/db/execute", ["PRAGMA user_version=5"]),
        insert(2),
        ("/db/execute", ["ALTER TABLE t ADD COLUMN b"]),
        ("/db/execute", ["BEGIN", "INSERT INTO t(a,b) VALUES (3,3)", "ROLLBACK"]),
        ("/db/execute", [["INSERT INTO t(a,b) VALUES (?,?)", 4, 4]]),
        ("/db/execute", ["INSERT INTO t(a) VALUES (5); INSERT INTO t(a) VALUES (6)"]),
    )
    assert errors(replies) == [None] * 8
    assert crowd.api.column("SELECT a FROM t") == [1, 2, 4, 5, 6]
    assert crowd.api.column("PRAGMA user_version") == [5]


def test_open_transaction_does_not_capture_other_requests(crowd: Crowd) -> None:
    replies = crowd.send(insert(1), ("/db/execute", ["BEGIN"]), insert(2), insert(3, "transaction"))
    assert replies[1].json["error"] == OPEN_TRANSACTION
    assert crowd.api.column("SELECT a FROM t") == [1, 2, 3]


def test_commit_failure_is_reported_to_every_request(crowd: Crowd) -> None:
    """A failing commit hook simulates a full disk. No write may be acknowledged."""

    def refuse(session: SqliteSession) -> None:
        session.connection.set_commit_hook(lambda: True)

    crowd._count = lambda: True  # type: ignore[method-assign]
    replies = crowd.send(insert(1), insert(2))
    assert errors(replies) == ["constraint failed"] * 2
    assert crowd.api.column("SELECT a FROM t") == []
    assert issubclass(apsw.ConstraintError, apsw.Error)


def test_writer_is_usable_after_an_interrupt(crowd: Crowd) -> None:
    def interrupt(
        session: SqliteSession, call: StatementBatch, bracket: TransactionSql
    ) -> list[Result]:
        session.control("BEGIN")
        raise KeyboardInterrupt

    for number in range(2):
        job = Job(StatementBatch([]), interrupt, shareable=False)
        with pytest.raises(KeyboardInterrupt):
            crowd.run(job)
        assert job.finished
        # A SQLite error would wrongly tell the driver that nothing was applied.
        assert not is_sqlite_error(job.error)
        assert job.error == "stopped by a signal: the write may have been committed"
        assert errors(crowd.send(insert(number), insert(number))) == [
            None,
            "UNIQUE constraint failed: t.a",
        ]


def test_a_waiting_write_times_out(crowd: Crowd) -> None:
    late = Job(
        StatementBatch([RequestStatement("INSERT INTO t(a) VALUES (1)")], time_limit=0.01),
        run_executes,
        shareable=True,
    )
    with crowd._held_up():
        crowd.run(late)
    assert late.error == BUSY
    assert errors(crowd.send(insert(2), insert(3))) == [None, None]
    assert crowd.api.column("SELECT a FROM t") == [2, 3]


def test_many_clients_at_once(crowd: Crowd) -> None:
    crowd.api.execute("INSERT INTO t(id, a) VALUES (1, 0)")
    add = ("UPDATE t SET a = a + 1 WHERE id = 1", "SELECT a FROM t WHERE id = 1")

    def work(_: int) -> list[int]:
        return [crowd.api.request(*add).results[1]["values"][0][0] for _ in range(50)]

    with ThreadPoolExecutor(8) as pool:
        seen = [value for values in pool.map(work, range(8)) for value in values]
    assert sorted(seen) == list(range(1, 401))


def test_disconnect_does_not_interrupt_the_next_job(crowd: Crowd) -> None:
    gone = threading.Event()
    call = StatementBatch([RequestStatement("INSERT INTO t(a) VALUES (1)")], is_gone=gone.is_set)
    crowd.run(Job(call, run_executes, shareable=True))
    gone.set()

    def look(session: SqliteSession) -> None:
        crowd.database.stop_late()
        session.check_limit()

    crowd.database.writer.exclusively(look)


@pytest.mark.parametrize("endpoint", ["/db/execute", "/db/request"])
def test_a_write_after_a_rollback_is_applied_once(crowd: Crowd, endpoint: str) -> None:
    statements = ["INSERT OR ROLLBACK INTO t(a) VALUES (1)", "INSERT INTO p DEFAULT VALUES"]
    replies = crowd.send(insert(1), (endpoint, statements))
    assert errors(replies) == [None, "UNIQUE constraint failed: t.a"]
    assert crowd.api.column("SELECT id FROM p") == [1]
