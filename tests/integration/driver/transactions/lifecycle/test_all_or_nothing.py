"""Transaction basics: atomicity, visibility, blocks, retries, pipelines and `close()`."""

import os
import subprocess
import sys
from collections.abc import Callable

import pytest
import tenacity

import pyrqlite
from pyrqlite import (
    Connection,
    IntegrityError,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationError,
)
from pyrqlite._transport.sans_io import Request
from pyrqlite.errors import UncommittedWarning
from tests.support.clients import Connect, as_another_client, query
from tests.support.io_modes import IOMode, asyncio_is_slow
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main

io_mode = asyncio_is_slow


def ids(connection: Connection) -> list[int]:
    return [row[0] for row in query(connection, "SELECT id FROM t ORDER BY id")]


class TestOwnWrites:
    def test_invisible_to_others_until_commit(self, client: Connection, other: Connection) -> None:
        assert client.execute("INSERT INTO t VALUES (1, 10, 'x')").lastrowid == 1
        assert client.execute("UPDATE t SET a = a + 1").rowcount == 1
        assert query(client, "SELECT * FROM t") == [(1, 11, "x")]
        assert query(other, "SELECT * FROM t") == []
        client.commit()
        assert query(other, "SELECT * FROM t") == [(1, 11, "x")]

    def test_are_gone_after_a_rollback(self, client: Connection, other: Connection) -> None:
        client.execute("INSERT INTO t VALUES (1, 10, 'x')")
        client.rollback()
        assert ids(client) == ids(other) == []
        client.commit()
        assert ids(other) == []

    def test_statement_that_fails_leaves_the_rest(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("INSERT INTO u(name) VALUES ('a')")
        with pytest.raises(IntegrityError, match="UNIQUE"):
            client.execute("INSERT INTO u(name) VALUES ('b'), ('a')")
        with pytest.raises(ProgrammingError, match="no such table"):
            client.execute("INSERT INTO nowhere VALUES (1)")
        with pytest.raises(ProgrammingError, match="no such column"):
            query(client, "SELECT nix FROM u")
        with pytest.raises(ProgrammingError, match="incomplete"):
            client.execute("INSERT INTO")
        client.execute("INSERT INTO u(name) VALUES ('c')")
        client.commit()
        assert query(other, "SELECT name FROM u ORDER BY id") == [("a",), ("c",)]

    def test_many_rows_are_one_entry(self, client: Connection, other: Connection) -> None:
        recorder = count_requests(client)
        client.executemany("INSERT INTO t(a) VALUES (?)", [(n,) for n in range(50)])
        assert recorder.paths.count("/db/request") <= 2  # reserves keys and creates the key table
        assert client.execute("SELECT count(*) FROM t").fetchone() == (50,)
        found = client.executemany("UPDATE t SET b = ? WHERE a < ?", [("x", 10), ("y", 5)])
        assert found.rowcount == 15
        client.commit()
        assert query(other, "SELECT count(*) FROM t WHERE b = 'y'") == [(5,)]

    def test_one_bad_row_of_many_undoes_all(self, client: Connection, other: Connection) -> None:
        with pytest.raises(IntegrityError):
            client.executemany("INSERT INTO u(name) VALUES (?)", [("a",), ("b",), ("a",)])
        client.commit()
        assert query(other, "SELECT * FROM u") == []


class TestConnectionAsContext:
    def test_commits(self, client: Connection, other: Connection) -> None:
        with client:
            client.execute("INSERT INTO t(id) VALUES (1)")
        assert ids(other) == [1]

    def test_rolls_back_and_raises(self, client: Connection, other: Connection) -> None:
        def fail() -> None:
            with client:
                client.execute("INSERT INTO t(id) VALUES (1)")
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            fail()
        assert not client.in_transaction
        assert ids(other) == []


class TestTransactionBlock:
    def fail(self, connection: Connection, *before: Callable[[], object]) -> None:
        """Run the `before` callbacks in a transaction block, then raise an error."""
        with connection.transaction():
            for do in before:
                do()
            raise ZeroDivisionError

    def test_commits_or_rolls_back(self, other: Connection) -> None:
        with other.transaction():
            other.execute("INSERT INTO t(id) VALUES (1)")
            assert other.in_transaction
        with pytest.raises(ZeroDivisionError):
            self.fail(other, lambda: other.execute("INSERT INTO t(id) VALUES (2)"))
        assert not other.in_transaction
        assert ids(other) == [1]

    def insert(self, connection: Connection, number: int) -> Callable[[], object]:
        """Return a callback that inserts a row in its own transaction block."""

        def run() -> None:
            with connection.transaction():
                connection.execute("INSERT INTO t(id) VALUES (?)", (number,))

        return run

    def test_nested_block_is_a_savepoint(self, client: Connection, other: Connection) -> None:
        with client.transaction():
            client.execute("INSERT INTO t(id) VALUES (1)")
            with pytest.raises(ZeroDivisionError):
                self.fail(
                    client,
                    lambda: client.execute("INSERT INTO t(id) VALUES (2)"),
                    self.insert(client, 3),
                )
            with client.transaction():
                client.execute("INSERT INTO t(id) VALUES (4)")
            assert ids(other) == []
        assert ids(other) == [1, 4]

    @pytest.mark.parametrize("end", ["commit", "rollback"])
    def test_nested_block_cannot_end_the_transaction(
        self, client: Connection, other: Connection, end: str
    ) -> None:
        with pytest.raises(ProgrammingError, match="inside a transaction"):
            self.fail(
                client, self.insert(client, 1), lambda: self.fail(client, getattr(client, end))
            )
        assert ids(client) == ids(other) == []


class TestModes:
    def test_autocommit_can_be_switched(self, client: Connection, other: Connection) -> None:
        assert client.autocommit is False
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.autocommit = True
        assert ids(other) == [1]
        client.execute("INSERT INTO t(id) VALUES (2)")
        assert ids(other) == [1, 2]
        client.autocommit = False
        client.execute("INSERT INTO t(id) VALUES (3)")
        assert ids(other) == [1, 2]
        client.rollback()

    def test_in_transaction(self, client: Connection, other: Connection) -> None:
        assert not client.in_transaction
        query(client, "SELECT * FROM t")
        assert client.in_transaction
        client.commit()
        assert not client.in_transaction
        other.execute("BEGIN")
        assert other.in_transaction
        other.execute("COMMIT")
        assert not other.in_transaction

    def test_counts_outlive_the_cursor(self, connect: Connect) -> None:
        cursor = connect().execute("INSERT INTO t(a) VALUES (9), (8)")
        cursor.close()
        assert (cursor.rowcount, cursor.lastrowid) == (2, 2)

    def test_isolation_names(self, connect: Connect) -> None:
        assert connect().isolation_level == "SERIALIZABLE"
        assert connect(isolation_level="read committed").isolation_level == "READ COMMITTED"
        assert connect(isolation_level="AUTOCOMMIT").autocommit is True
        connection = connect()
        connection.isolation_level = "READ_COMMITTED"
        assert connection.isolation_level == "READ COMMITTED"
        connection.isolation_level = "autocommit"
        assert connection.isolation_level == "AUTOCOMMIT"
        connection.isolation_level = "SERIALIZABLE"
        with pytest.raises(pyrqlite.InterfaceError, match="not one of"):
            connection.isolation_level = "SNAPSHOT"
        query(connection, "SELECT 1")
        connection.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(ProgrammingError):
            connection.isolation_level = "SERIALIZABLE"

    def test_read_committed_validates_row_counts_but_not_reads(
        self, connect: Connect, other: Connection
    ) -> None:
        other.execute("INSERT INTO t VALUES (1, 1, 'x')")
        one = connect(isolation_level="READ COMMITTED")
        assert query(one, "SELECT a FROM t") == [(1,)]
        one.execute("INSERT INTO plain VALUES (1, 1)")
        assert query(one, "SELECT a FROM t") == [(1,)]
        other.execute("UPDATE t SET a = 2")
        assert query(one, "SELECT a FROM t") == [(2,)]
        one.execute("UPDATE t SET b = 'y' WHERE a = 2")
        other.execute("UPDATE t SET a = 3")
        with pytest.raises(SerializationError):
            one.commit()

    def test_read_committed_sees_its_own_writes(self, connect: Connect, other: Connection) -> None:
        """This includes lookups by an indexed column, where the row keys show whether a row was written."""
        other.execute("INSERT INTO u VALUES (1, 'a', 0), (2, 'b', 0)")
        one = connect(isolation_level="READ COMMITTED")
        assert query(one, "SELECT n FROM u WHERE name = 'a'") == [(0,)]
        one.execute("UPDATE u SET n = 5 WHERE id = 2")
        assert query(one, "SELECT n FROM u WHERE name = 'a'") == [(0,)]
        assert query(one, "SELECT n FROM u WHERE name = 'b'") == [(5,)]
        one.commit()

    def test_close_warns_about_uncommitted_writes(self, connect: Connect) -> None:
        unaware = connect()
        unaware.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.warns(UncommittedWarning, match="1 uncommitted write"):
            unaware.close()

    def test_close_warns_even_after_earlier_commits(self, connect: Connect) -> None:
        aware = connect()
        aware.commit()
        aware.execute("INSERT INTO t(id) VALUES (1)")
        aware.commit()
        aware.execute("INSERT INTO t(id) VALUES (2)")
        with pytest.warns(UncommittedWarning, match="1 uncommitted write"):
            aware.close()

    def test_queued_writes_and_vacuum_are_refused(self, client: Connection) -> None:
        with pytest.raises(NotSupportedError):
            client.execute("INSERT INTO t(id) VALUES (1)", queue=True)
        client.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(OperationalError, match="VACUUM"):
            client.execute("VACUUM")


class TestConflictResolution:
    def test_or_rollback_ends_the_transaction(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO u(name) VALUES ('a')")
        client.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(IntegrityError):
            client.execute("INSERT OR ROLLBACK INTO u(name) VALUES ('a')")
        assert not client.in_transaction
        client.execute("INSERT INTO t(id) VALUES (2)")
        client.commit()
        assert ids(other) == [2]

    def test_successful_or_rollback_keeps_the_transaction(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.execute("INSERT OR ROLLBACK INTO u(name) VALUES ('a')")
        client.commit()
        assert ids(other) == [1]

    @pytest.mark.parametrize("sql", ["INSERT OR FAIL INTO t(id) VALUES (1)",
                                     "UPDATE OR FAIL t SET id = 1",
                                     "/* c */ insert or/**/fail into t(id) values (1)"])  # fmt: skip
    def test_or_fail_is_refused(self, sql: str, client: Connection) -> None:
        with pytest.raises(NotSupportedError, match="OR FAIL"):
            client.execute(sql)

    def test_ignore_replace_and_abort(self, client: Connection, other: Connection) -> None:
        other.execute("INSERT INTO u VALUES (1, 'a', 5), (2, 'b', 6)")
        assert client.execute("INSERT OR IGNORE INTO u(name) VALUES ('a'), ('c')").rowcount == 1
        assert client.execute("INSERT OR REPLACE INTO u VALUES (9, 'b', 7)").rowcount == 1
        with pytest.raises(IntegrityError):
            client.execute("INSERT OR ABORT INTO u(name) VALUES ('q'), ('a')")
        assert client.execute("UPDATE OR IGNORE u SET name = 'a' WHERE id = 9").rowcount == 0
        client.commit()
        # The ignored row leaves a gap in the keys.
        assert query(other, "SELECT id, name FROM u ORDER BY id") == [(1, "a"), (4, "c"), (9, "b")]


class TestFailingCommit:
    def test_leaves_a_usable_connection(self, client: Connection, other: Connection) -> None:
        query(client, "SELECT a FROM t WHERE id = 1")
        client.execute("INSERT INTO plain VALUES (1, 1)")
        other.execute("INSERT INTO t VALUES (1, 1, 'x')")
        with pytest.raises(SerializationError, match="SELECT a FROM t WHERE id = 1") as caught:
            client.commit()
        client.rollback()
        assert caught.value.statement == "SELECT a FROM t WHERE id = 1"
        assert not client.in_transaction
        client.commit()
        assert query(client, "SELECT a FROM t") == [(1,)]

    def test_concurrent_duplicate_conflicts_then_fails_on_retry(
        self, client: Connection, other: Connection
    ) -> None:
        insert = "INSERT INTO u(id, name) VALUES (7, 'a')"
        client.execute(insert)
        other.execute("INSERT INTO u(name) VALUES ('a')")
        with pytest.raises(SerializationError, match="INSERT INTO u"):
            client.commit()
        client.rollback()
        with pytest.raises(IntegrityError):
            client.execute(insert)

    def test_concurrent_create_table_conflict_names_the_statement(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("CREATE TABLE made (a)")
        other.execute("CREATE TABLE made (b)")
        with pytest.raises(SerializationError, match=r"CREATE TABLE made \(a\)"):
            client.commit()

    def test_early_conflict_needs_a_rollback(self, client: Connection, other: Connection) -> None:
        client.execute("INSERT INTO t(id) VALUES (1)")
        other.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(SerializationError, match="INSERT INTO t"):
            query(client, "SELECT * FROM t")
        with pytest.raises(OperationalError, match="rolled back"):
            query(client, "SELECT * FROM t")
        with pytest.raises(SerializationError):
            client.commit()
        client.rollback()
        assert client.execute("UPDATE t SET a = 1").rowcount == 1
        client.commit()

    def test_swallowed_conflict_cannot_be_committed(
        self, client: Connection, other: Connection
    ) -> None:
        client.execute("INSERT INTO t(id) VALUES (1)")
        client.execute("SAVEPOINT s")
        other.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(SerializationError):
            query(client, "SELECT * FROM t")
        client.execute("ROLLBACK TO s")
        with pytest.raises(SerializationError):
            client.commit()
        assert query(other, "SELECT a FROM t") == [(None,)]

    @pytest.mark.parametrize("end", ["commit", "rollback"])
    def test_retry_reads_from_leader(self, end: str, connect: Connect, other: Connection) -> None:
        one = connect(level="none")
        one.execute("INSERT INTO t(id) VALUES (1)")
        other.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(SerializationError):
            query(one, "SELECT * FROM t")
        if end == "commit":
            with pytest.raises(SerializationError):
                one.commit()
            one.rollback()
        else:
            one.rollback()
        recorder = count_requests(one)
        query(one, "SELECT * FROM t")
        assert [r.target for r in recorder.requests if "level=linearizable" in r.target]
        one.commit()
        del recorder.requests[:]
        query(one, "SELECT * FROM t")
        assert [r.target for r in recorder.requests if "level=none" in r.target]


class TestRunTransaction:
    def test_retries_until_there_is_no_conflict(
        self, client: Connection, other: Connection, io_mode: IOMode
    ) -> None:
        other.execute("INSERT INTO t VALUES (1, 0, 'x')")
        tries: list[int] = []

        def work(connection: Connection) -> int:
            value: int = query(connection, "SELECT a FROM t WHERE id = 1")[0][0]
            if len(tries) < 3:
                as_another_client(other.execute, "UPDATE t SET a = a + 1 WHERE id = 1")
            tries.append(value)
            connection.execute("UPDATE t SET a = ? WHERE id = 1", (value + 100,))
            return value + 100

        assert io_mode.run_transaction(client, work) == 103
        assert tries == [0, 1, 2, 3]
        assert query(other, "SELECT a FROM t") == [(103,)]

    def test_swallowed_early_conflict_is_run_again(
        self, client: Connection, other: Connection, io_mode: IOMode
    ) -> None:
        tries = []

        def work(connection: Connection) -> None:
            tries.append(connection.execute("INSERT OR IGNORE INTO u(id) VALUES (1)").rowcount)
            connection.execute("INSERT INTO t(id) VALUES (?)", (len(tries),))
            if len(tries) == 1:
                as_another_client(other.execute, "INSERT INTO t(id) VALUES (1)")
            try:
                query(connection, "SELECT * FROM t")
            except OperationalError:
                tries.append(-1)

        io_mode.run_transaction(client, work)
        assert tries == [1, -1, 1]

    def test_other_errors_roll_back(
        self, client: Connection, other: Connection, io_mode: IOMode
    ) -> None:
        def work(connection: Connection) -> None:
            connection.execute("INSERT INTO t(id) VALUES (1)")
            connection.execute("INSERT INTO t(id) VALUES (1)")

        with pytest.raises(IntegrityError):
            io_mode.run_transaction(client, work)
        assert ids(other) == []

    def test_needs_a_transaction_of_its_own(self, client: Connection, io_mode: IOMode) -> None:
        query(client, "SELECT * FROM t")
        with pytest.raises(ProgrammingError, match=r"call rollback\(\) first"):
            io_mode.run_transaction(client, lambda connection: None)

    def test_async_retry_policy_is_rejected(self, client: Connection, io_mode: IOMode) -> None:
        with pytest.raises(InterfaceError, match="also works with asyncio"):
            io_mode.run_transaction(client, lambda connection: None, retry=tenacity.AsyncRetrying())


class TestPipeline:
    def test_costs_one_read_and_one_write(self, client: Connection, other: Connection) -> None:
        query(client, "SELECT 1 FROM u")  # caches the schema
        client.commit()
        recorder = count_requests(client)
        with client.pipeline():
            for number in range(20):
                client.execute("INSERT INTO t(id, a) VALUES (?, ?)", (number, number))
            client.executemany("UPDATE t SET b = ? WHERE id = ?", [("x", 1), ("y", 2)])
            assert recorder.paths == ["/db/query"]  # checks whether the cached schema is stale
        client.commit()
        assert recorder.paths == ["/db/query", "/db/execute"]
        assert query(other, "SELECT count(*), count(b) FROM t") == [(20, 2)]

    @pytest.mark.usefixtures("fake_clock")  # slow transactions recheck their reads at commit
    def test_without_pipeline_each_statement_costs_a_request(self, client: Connection) -> None:
        query(client, "SELECT 1 FROM u")
        client.commit()
        recorder = count_requests(client)
        for number in range(3):
            client.execute("INSERT INTO t(id) VALUES (?)", (number,))
        client.commit()
        assert recorder.paths == ["/db/query"] * 3 + ["/db/execute"]

    def test_has_no_results(self, client: Connection, other: Connection) -> None:
        with client.pipeline():
            assert client.execute("INSERT INTO t(a) VALUES (1)").rowcount == -1
            assert client.execute("UPDATE t SET a = 2").lastrowid is None
        other.execute("INSERT INTO t(a) VALUES (7)")
        client.commit()
        assert query(other, "SELECT a FROM t") == [(2,), (2,)]

    def test_errors_come_at_the_commit(self, client: Connection, other: Connection) -> None:
        with client.pipeline():
            client.execute("INSERT INTO u(name) VALUES ('a')")
            client.execute("INSERT INTO u(name) VALUES ('a')")
            client.execute("INSERT INTO t(id) VALUES (1)")
        with pytest.raises(IntegrityError, match="in a pipeline: INSERT INTO u"):
            client.commit()
        client.rollback()
        assert not client.in_transaction
        assert (ids(other), query(other, "SELECT * FROM u")) == ([], [])

    @pytest.mark.parametrize("sql", ["INSERT INTO nowhere VALUES (1)", "INSERT INTO u(nope) VALUES (1)",
                                     "INSERT INTO", "FROBNICATE"])  # fmt: skip
    def test_statements_that_cannot_be_prepared_undo_all(
        self, sql: str, client: Connection, other: Connection
    ) -> None:
        with client.pipeline():
            client.execute("INSERT INTO t(id) VALUES (1)")
            client.execute(sql)
            client.execute("INSERT INTO t(id) VALUES (2)")
        with pytest.raises((ProgrammingError, OperationalError)):
            client.commit()
        assert ids(other) == []

    def test_error_caused_by_stale_read_is_a_conflict(
        self, client: Connection, other: Connection
    ) -> None:
        [[largest]] = query(client, "SELECT coalesce(max(id), 0) FROM t")
        other.execute("INSERT INTO t(id) VALUES (1)")
        with client.pipeline():
            client.execute("INSERT INTO t(id) VALUES (?)", (largest + 1,))
        with pytest.raises(SerializationError, match="max"):
            client.commit()

    def test_errors_surface_at_next_read(self, client: Connection) -> None:
        with client.pipeline():
            client.execute("INSERT INTO u(name) VALUES ('a'), ('a')")
        with pytest.raises(IntegrityError, match="in a pipeline"):
            query(client, "SELECT * FROM u")
        with pytest.raises(OperationalError, match="rolled back"):
            query(client, "SELECT * FROM u")

    def test_reads_inside_see_the_writes(self, client: Connection) -> None:
        with client.pipeline():
            client.execute("INSERT INTO t(id) VALUES (1)")
            assert ids(client) == [1]

    def test_is_part_of_a_transaction(self, client: Connection, other: Connection) -> None:
        with pytest.raises(ProgrammingError, match="begin one"), other.pipeline():
            raise AssertionError
        with client.pipeline():
            client.execute("INSERT INTO t(id) VALUES (1)")
            with pytest.raises(NotSupportedError):
                client.commit()
        client.commit()
        assert ids(other) == [1]


class TestForeignKeys:
    def test_pragma_sees_violations_of_the_transaction(self, client: Connection) -> None:
        client.execute("CREATE TABLE child (id INTEGER PRIMARY KEY, t INTEGER REFERENCES t)")
        client.commit()
        client.execute("INSERT INTO child VALUES (1, 2)")
        assert query(client, "PRAGMA foreign_key_check") == [("child", 1, "t", 0)]
        client.execute("INSERT INTO t VALUES (2, 0, '')")
        assert query(client, "PRAGMA foreign_key_check") == []

    def test_defer_foreign_keys_lasts_for_one_transaction(self, fk_server: str) -> None:
        with pyrqlite.connect(fk_server, autocommit=False) as one:
            one.executescript(
                "CREATE TABLE p (id INTEGER PRIMARY KEY);"
                "CREATE TABLE c (p INTEGER REFERENCES p ON DELETE RESTRICT);"
                "INSERT INTO p VALUES (1); INSERT INTO c VALUES (1);"
            )
            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                one.execute("DELETE FROM p")
            one.execute("PRAGMA defer_foreign_keys = ON")
            assert query(one, "PRAGMA defer_foreign_keys") == [(1,)]
            one.execute("DELETE FROM p")
            one.execute("INSERT INTO p VALUES (1)")
            one.commit()
            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                one.execute("DELETE FROM p")
            one.rollback()
            one.execute("PRAGMA defer_foreign_keys(1)")
            one.execute("DELETE FROM p")
            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                one.commit()
            one.rollback()
            one.executescript("PRAGMA defer_foreign_keys = 1; DELETE FROM p; DELETE FROM c")
            assert query(one, "SELECT count(*) FROM p") == [(0,)]

    def test_deferred_violation_fails_at_commit(self, fk_server: str) -> None:
        with pyrqlite.connect(fk_server, autocommit=False) as one:
            one.execute("CREATE TABLE p (id INTEGER PRIMARY KEY)")
            one.execute("CREATE TABLE c (p INTEGER REFERENCES p(id) DEFERRABLE INITIALLY DEFERRED)")
            one.commit()
            one.execute("INSERT INTO c VALUES (1)")
            assert query(one, "SELECT * FROM c") == [(1,)]
            with pytest.raises(IntegrityError, match="FOREIGN KEY"):
                one.commit()
            one.rollback()
            assert query(one, "SELECT * FROM c") == []
            one.execute("INSERT INTO c VALUES (1)")
            one.execute("INSERT INTO p VALUES (1)")
            one.commit()
            assert query(one, "SELECT * FROM c") == [(1,)]
            one.execute("DELETE FROM c")
            one.execute("DELETE FROM p")
            one.commit()
            assert query(one, "SELECT * FROM p") == []
        one.close()


def test_exactly_once_returning_takes_lock_after_conflict(
    connect: Connect, other: Connection
) -> None:
    sql = "UPDATE t SET a = a + 1 WHERE id = 1 RETURNING a + 0"  # an expression needs a transaction
    other.execute("INSERT INTO t VALUES (1, 10, 'x')")
    sure = connect(autocommit=True, exactly_once=True)
    assert query(sure, sql) == [(11,)]
    recorder = count_requests(sure)

    def interfere(request: Request) -> None:
        if request.target.startswith("/db/execute"):
            recorder.before = lambda request: None
            other.execute("UPDATE t SET a = a + 1")

    recorder.before = interfere
    assert query(sure, sql) == [(13,)]
    assert any(
        b"IGNORE INTO _pyrqlite_tickets" in (recorded.body or b"") for recorded in recorder.requests
    )


def test_server_makes_snapshots_after_large_dry_runs(
    client: Connection, other: Connection, server: RunningServer
) -> None:
    """rqlited cannot snapshot a WAL file that ends in rolled-back pages."""
    other.executemany("INSERT INTO plain VALUES (?, ?)", [(n, "x" * 150) for n in range(20_000)])
    for _ in range(2):
        assert client.execute("UPDATE plain SET y = y || x").rowcount == 20_000
        client.rollback()
        assert send_once(server.url, "POST", "/snapshot").status in (200, 204)


FORK = """
import os, sys
import pyrqlite

def refusal(act):
    try:
        act()
    except pyrqlite.OperationalError as error:
        return "open at the fork" in str(error)

connection = pyrqlite.connect(sys.argv[1])
connection.execute("INSERT INTO plain(x) VALUES (1)")
reading = pyrqlite.connect(sys.argv[1])
reading.execute("SELECT * FROM u").fetchall()
child = os.fork()
if child == 0:
    refused = [refusal(lambda: connection.execute("SELECT 1")), refusal(connection.commit)]
    connection.rollback()
    connection.execute("INSERT INTO plain(x) VALUES (2)")
    connection.commit()
    reading.execute("INSERT INTO plain(x) VALUES (3)")
    reading.commit()
    os._exit(0 if refused == [True, True] else 1)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
connection.execute("INSERT INTO plain(x) VALUES (4)")
connection.commit()
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there are no forks here")
def test_fork_leaves_writes_to_the_parent(other: Connection, server: RunningServer) -> None:
    script = [sys.executable, "-W", "error", "-c", FORK, server.url]
    finished = subprocess.run(script, timeout=60, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    assert query(other, "SELECT x FROM plain ORDER BY x") == [(1,), (2,), (3,), (4,)]
