"""An attached file keeps its WAL when the standard `sqlite3` opens it in the same process."""

import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import pyrqlite.sqlite3
from pyrqlite._client_objects import wal_marks
from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

pytestmark = [
    pytest.mark.filterwarnings("ignore::pyrqlite.NotReplicatedWarning"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs OFD locks"),
]

INSERT = "INSERT INTO log.event VALUES (1)"


def run_sqlite3(sql, path="log.db"):
    with closing(sqlite3.connect(path, isolation_level=None, timeout=0)) as file:
        return file.execute(sql).fetchone()


def count_after_a_crash():
    """Count the rows in a copy of the files. The copy also releases the process's POSIX locks."""
    for suffix in ("", "-wal"):
        if os.path.exists(f"log.db{suffix}"):
            shutil.copy(f"log.db{suffix}", f"copy.db{suffix}")
    return run_sqlite3("SELECT count(*) FROM event", "copy.db")[0]


@pytest.fixture(autouse=True)
def _without_earlier_threads(monkeypatch):
    """Ignore the threads of the test runner and of its servers."""
    others = set(threading.enumerate())
    list_all = threading.enumerate
    monkeypatch.setattr(threading, "enumerate", lambda: set(list_all()) - others)


@pytest.fixture
def pool(connection):
    """Attach the file in WAL mode, and start another thread."""
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    with ThreadPoolExecutor(1) as started:
        started.submit(int).result()
        yield started


@pytest.fixture
def connection(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run_sqlite3("CREATE TABLE event (n)")
    with closing(pyrqlite.sqlite3.connect(":memory:", timeout=0, isolation_level=None)) as opened:
        yield opened


@pytest.mark.every_case
@pytest.mark.parametrize("when", ["before", "by the driver", "by sqlite3"])
def test_no_commit_is_lost(connection, when):
    if when == "before":
        run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    if when == "by the driver":
        connection.execute("PRAGMA log.journal_mode = WAL")
    if when == "by sqlite3":
        run_sqlite3("PRAGMA journal_mode = WAL")

    for count in (1, 2, 3):
        connection.execute(INSERT)
        assert run_sqlite3("SELECT count(*) FROM event") == (count,)
    assert count_after_a_crash() == 3


@pytest.mark.every_case
@pytest.mark.parametrize("end", ["DETACH log", "PRAGMA log.journal_mode = DELETE", None])
def test_file_is_complete_and_unlocked_at_the_end(connection, end):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    connection.execute(INSERT)
    if end:
        connection.execute(end)
    else:
        connection.close()

    assert not os.path.exists("log.db-wal")
    assert run_sqlite3("PRAGMA journal_mode = DELETE") == ("delete",)
    run_sqlite3("INSERT INTO event VALUES (2)")
    assert count_after_a_crash() == 2


def test_exit_without_close_leaves_a_complete_file(connection):
    run_sqlite3("PRAGMA journal_mode = WAL")
    script = f"""from pyrqlite import sqlite3
connection = sqlite3.connect(":memory:", isolation_level=None)
connection.execute("ATTACH 'log.db' AS log")
connection.execute("{INSERT}")"""
    done = subprocess.run([sys.executable, "-Wignore", "-c", script], capture_output=True)

    assert (done.stderr, os.path.exists("log.db-wal")) == (b"", False)
    assert count_after_a_crash() == 1


def test_other_connections_and_files_keep_their_protection(connection):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    connection.execute("ATTACH 'other.db' AS other")
    connection.execute("DETACH other")
    with closing(pyrqlite.sqlite3.connect(":memory:", isolation_level=None)) as second:
        second.execute("ATTACH 'log.db' AS log")
        second.execute(INSERT)

    run_sqlite3("SELECT * FROM event")
    connection.execute(INSERT)
    assert count_after_a_crash() == 2

    connection.close()
    assert wal_marks.count_descriptors("log.db") == 0


def test_detaching_spares_the_wal_of_an_open_sqlite3_connection(connection):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    connection.execute(INSERT)

    with closing(sqlite3.connect("log.db", isolation_level=None)) as file:
        file.execute("INSERT INTO event VALUES (2)")
        connection.execute("DETACH log")
        file.execute("INSERT INTO event VALUES (3)")
        assert count_after_a_crash() == 3


def test_system_without_the_locks_refuses_only_wal_mode(connection, monkeypatch):
    monkeypatch.setattr(wal_marks.sys, "platform", "darwin")
    connection.execute("ATTACH 'log.db' AS log")
    connection.execute("DETACH log")
    run_sqlite3("PRAGMA journal_mode = WAL")

    with pytest.raises(pyrqlite.NotSupportedError, match="journal_mode to DELETE"):
        connection.execute("ATTACH 'log.db' AS log")
    assert [name for _, name, _ in connection.execute("PRAGMA database_list")] == ["main"]


@pytest.mark.every_case
@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
@pytest.mark.parametrize("first", ["driver", "sqlite3"])
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_the_libraries_cannot_write_at_once(connection, mode, first, end):
    run_sqlite3(f"PRAGMA journal_mode = {mode}")
    connection.execute("ATTACH 'log.db' AS Log")
    insert = "INSERT INTO event VALUES (1)"

    with closing(sqlite3.connect("log.db", isolation_level=None, timeout=0)) as file:
        writer, rival = (connection, file) if first == "driver" else (file, connection)
        writer.execute("BEGIN")
        writer.execute(insert)
        for _ in range(2):
            assert rival.execute("SELECT count(*) FROM event").fetchall() == [(0,)]
            with pytest.raises((sqlite3.Error, pyrqlite.Error), match="database is locked"):
                rival.execute(insert)
            writer.execute(insert)

        writer.execute(end)
        rival.execute(insert)
        writer.execute(insert)
    assert count_after_a_crash() == (5 if end == "COMMIT" else 2)


def test_closing_in_a_transaction_frees_the_write_lock(connection):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    with closing(pyrqlite.sqlite3.connect(":memory:")) as second:
        second.execute("ATTACH 'log.db' AS log")
        second.execute(INSERT)

    connection.execute(INSERT)
    assert count_after_a_crash() == 1


def test_threads_can_take_turns(connection, pool):
    for count in (2, 4):
        pool.submit(run_sqlite3, "INSERT INTO event VALUES (2)").result()
        connection.execute(INSERT)
        assert pool.submit(run_sqlite3, "SELECT count(*) FROM event").result() == (count,)
    assert count_after_a_crash() == 4


@pytest.mark.every_case
@pytest.mark.parametrize("write", [INSERT, "PRAGMA log.user_version = 1", "VACUUM log"])
def test_write_beside_an_open_connection_is_refused_if_there_are_threads(connection, pool, write):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as file:
        file.execute("ATTACH 'log.db' AS log")
        with pytest.raises(pyrqlite.NotSupportedError, match="close that connection first"):
            connection.execute(write)

        file.execute(INSERT)
        assert connection.execute("SELECT count(*) FROM event").fetchall() == [(1,)]
        assert connection.execute("PRAGMA log.user_version").fetchall() == [(0,)]
    connection.execute(write)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO event VALUES (intrude())"],
        ["BEGIN", "INSERT INTO event VALUES (intrude())"],
        ["INSERT INTO event VALUES (intrude()), (zeroblob(5000000))"],
        ["SELECT intrude() FROM log.sqlite_schema"],
    ],
    ids=["autocommit", "transaction", "larger than the cache", "query"],
)
@pytest.mark.parametrize("is_wal_empty", [False, True])
def test_commit_of_another_thread_during_a_statement_is_kept(
    connection, pool, statements, is_wal_empty
):
    if not is_wal_empty:
        connection.execute("PRAGMA log.user_version = 1")

    def intrude():
        pool.submit(run_sqlite3, "INSERT INTO event VALUES ('theirs')").result()

    connection.create_function("intrude", 0, intrude)
    *earlier, last = statements
    for statement in earlier:
        connection.execute(statement)
    with pytest.raises(pyrqlite.NotSupportedError, match="close that connection first"):
        connection.execute(last)

    connection.rollback()
    if is_wal_empty:
        connection.execute("DETACH log")
        connection.execute("ATTACH 'log.db' AS log")
    connection.execute(INSERT)
    assert connection.execute("SELECT n FROM event").fetchall() == [("theirs",), (1,)]
    assert count_after_a_crash() == 2


def test_refused_write_leaves_no_outdated_pages(connection, pool):
    def intrude():
        pool.submit(run_sqlite3, "INSERT INTO event VALUES (1)").result()

    connection.create_function("intrude", 0, intrude)
    connection.execute("CREATE TABLE log.other (n)")
    assert connection.execute("SELECT n FROM event").fetchall() == []
    with pytest.raises(pyrqlite.NotSupportedError):
        connection.execute("INSERT INTO other VALUES (intrude())")

    assert connection.execute("SELECT n FROM event").fetchall() == [(1,)]


def test_refused_write_is_rolled_back_after_the_other_writer_has_finished(
    connection, pool, monkeypatch
):
    connection.execute(INSERT)
    with closing(sqlite3.connect("log.db", isolation_level=None)) as file:

        def intrude():
            file.executescript("INSERT INTO event VALUES (2); BEGIN; INSERT INTO event VALUES (3)")

        connection.create_function("intrude", 0, intrude)
        monkeypatch.setattr(wal_marks, "_WRITER_SECONDS", 600)
        monkeypatch.setattr(wal_marks, "sleep", lambda _: file.commit())
        with pytest.raises(pyrqlite.NotSupportedError):
            connection.execute("INSERT INTO event VALUES (intrude())")

        assert not file.in_transaction
    assert count_after_a_crash() == 3


def test_other_thread_cannot_write_during_a_transaction(connection, pool):
    connection.execute("BEGIN")
    connection.execute(INSERT)
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        pool.submit(run_sqlite3, "INSERT INTO event VALUES (2)").result()

    connection.execute(INSERT)
    connection.execute("COMMIT")
    assert count_after_a_crash() == 2


def write_briefly():
    with closing(pyrqlite.sqlite3.connect(":memory:", isolation_level=None)) as other:
        other.execute("ATTACH 'log.db' AS log")
        other.execute(INSERT)


def test_file_can_be_attached_while_another_thread_is_attaching_it(connection, monkeypatch):
    run_sqlite3("PRAGMA journal_mode = WAL")
    execute = ConnectionSandbox.execute

    def execute_and_switch(sandbox, statement, *arguments):
        result = execute(sandbox, statement, *arguments)
        if statement.verb == "ATTACH":
            monkeypatch.setattr(ConnectionSandbox, "execute", execute)
            with ThreadPoolExecutor(1) as pool:
                pool.submit(write_briefly).result()
        return result

    monkeypatch.setattr(ConnectionSandbox, "execute", execute_and_switch)
    connection.execute("ATTACH 'log.db' AS log")
    connection.execute(INSERT)
    assert count_after_a_crash() == 2


def test_no_thread_can_adopt_a_mark_that_is_being_closed(connection, monkeypatch):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")
    were_free = []

    def is_free():
        if is_acquired := wal_marks.Mark.sharing.acquire(blocking=False):
            wal_marks.Mark.sharing.release()
        return is_acquired

    def close(mark):
        with ThreadPoolExecutor(1) as pool:
            were_free.append(pool.submit(is_free).result())
        mark.close()

    with monkeypatch.context() as patch:
        patch.setattr(wal_marks.Mark, "__del__", close)
        connection.close()
    assert were_free == [False]
