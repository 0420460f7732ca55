"""On Linux, `sqlite3` can take turns with a server that runs in the same process."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from rqlite_embedded import EmbeddedServer, open_database
from tests.support.isolation import in_empty_folder as in_empty_folder

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs OFD locks")


def run_sqlite3(sql: str, path: str = "app.db") -> list[Any]:
    with closing(sqlite3.connect(path, isolation_level=None)) as file:
        return [value for (value,) in file.execute(sql)]


def notes_in_a_copy(*suffixes: str) -> list[Any]:
    """Return the rows that would survive a crash, in the file and the files with `suffixes`."""
    for suffix in ("", *suffixes):
        shutil.copy(f"app.db{suffix}", f"copy.db{suffix}")
    return run_sqlite3("SELECT body FROM note", "copy.db")


@pytest.mark.main
def test_server_and_sqlite3_take_turns() -> None:
    with (
        EmbeddedServer("file:app.db") as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.execute("CREATE TABLE note (body)")
        for number in (0, 2):
            run_sqlite3(f"INSERT INTO note VALUES ({number})")
            connection.execute("INSERT INTO note SELECT count(*) FROM note")

        assert notes_in_a_copy("-wal") == [0, 1, 2, 3]

    assert not os.path.exists("app.db-wal")
    assert notes_in_a_copy() == [0, 1, 2, 3]


def test_closed_handler_leaves_no_lock_or_descriptor() -> None:
    before = len(os.listdir("/dev/fd"))
    with open_database("app.db") as handler:
        handler.handle("POST", "/db/execute", {}, b'["CREATE TABLE note (body)"]')
        assert run_sqlite3("SELECT body FROM note") == []
        handler.handle("POST", "/db/execute", {}, b'["INSERT INTO note VALUES (1)"]')
        assert notes_in_a_copy("-wal") == [1]

    assert run_sqlite3("PRAGMA journal_mode = DELETE") == ["delete"]
    assert len(os.listdir("/dev/fd")) <= before


def test_sqlite3_connection_outlives_the_server() -> None:
    with closing(sqlite3.connect("app.db", isolation_level=None)) as file:
        with EmbeddedServer("file:app.db"):
            file.execute("CREATE TABLE note (body)")

        file.execute("INSERT INTO note VALUES ('later')")
        assert notes_in_a_copy("-wal") == ["later"]

    assert notes_in_a_copy() == ["later"]


def test_exit_without_close_leaves_a_complete_file() -> None:
    script = """
import rqlite_embedded
handler = rqlite_embedded.open_database("app.db")
handler.handle("POST", "/db/execute", {}, b'["CREATE TABLE note AS SELECT 1 AS body"]')
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=120)
    assert notes_in_a_copy() == [1]


def test_exit_of_a_forked_child_keeps_the_marks() -> None:
    script = """
import os, sqlite3, sys, rqlite_embedded
with rqlite_embedded.EmbeddedServer("file:app.db"):
    if not os.fork():
        sys.exit()
    os.wait()
    file = sqlite3.connect("app.db")
    file.execute("CREATE TABLE note (body)")
    file.close()
    assert os.path.exists("app.db-wal")
"""
    subprocess.run([sys.executable, "-W", "ignore", "-c", script], check=True, timeout=120)


def test_forked_child_is_told_to_connect_to_a_file_that_its_parent_has_opened() -> None:
    script = """
import os, rqlite_embedded
handler = rqlite_embedded.open_database("app.db")
reader, writer = os.pipe()
if os.fork():
    os._exit(0)
os.close(writer)
os.read(reader, 1)  # returns when the parent has ended
rqlite_embedded.open_database("other.db").close()
try:
    rqlite_embedded.open_database("app.db")
except rqlite_embedded.DatabaseInUse as error:
    print(error)
"""
    command = [sys.executable, "-W", "ignore", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert "use pyrqlite.connect('file:app.db')" in done.stdout


def test_forked_child_keeps_no_lock_of_its_parent() -> None:
    script = """
import os, sys, rqlite_embedded
handler = rqlite_embedded.open_database("app.db")
if not os.fork():
    print(flush=True)
    sys.stdin.read()
os._exit(0)
"""
    command = [sys.executable, "-W", "ignore", "-c", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        parent.wait()

        assert run_sqlite3("PRAGMA journal_mode = DELETE") == ["delete"]
        open_database("app.db").close()
