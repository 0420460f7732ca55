"""An attached file keeps its WAL when the standard `sqlite3` opens it in the same process."""

import os
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import pyrqlite.sqlite3
from pyrqlite._client_objects import wal_marks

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


def test_sqlite3_cannot_open_the_file_in_another_thread(connection):
    run_sqlite3("PRAGMA journal_mode = WAL")
    connection.execute("ATTACH 'log.db' AS log")

    with ThreadPoolExecutor() as pool:
        with pytest.raises(pyrqlite.NotSupportedError, match="another thread has it attached"):
            pool.submit(run_sqlite3, "SELECT 1").result()
        assert pool.submit(run_sqlite3, "SELECT 1", "other.db").result() == (1,)

        connection.execute("DETACH log")
        assert pool.submit(run_sqlite3, "SELECT 1").result() == (1,)
