"""Connections to the in-process embedded server."""

import errno
import os
import sqlite3
import threading
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._transport.embedded import EmbeddedTransport
from rqlite_embedded import EmbeddedServer
from tests.support.clients import Connect
from tests.support.io_modes import ASYNCIO, SYNC, IOMode


def test_unnamed_memory_database_is_private(connect_autocommit: Connect) -> None:
    one, other = connect_autocommit(":memory:"), connect_autocommit(":memory:")
    one.execute("CREATE TABLE t (a)")
    one.executemany("INSERT INTO t VALUES (?)", [(1,), (b"\xff",), (None,), (1.0,), ("x'00'",)])
    assert one.execute("SELECT a FROM t").fetchall() == [
        (1,),
        (b"\xff",),
        (None,),
        (1.0,),
        ("x'00'",),
    ]
    with pytest.raises(pyrqlite.ProgrammingError, match="no such table"):
        other.execute("SELECT a FROM t")


def test_memory_with_a_name_is_shared(connect_autocommit: Connect) -> None:
    one, other = connect_autocommit(":memory:a"), connect_autocommit(":memory:a")
    one.execute("CREATE TABLE t (a)")
    assert other.execute("SELECT * FROM t").fetchall() == []
    one.close()
    assert other.execute("SELECT * FROM t").fetchall() == []
    other.close()
    for name in ("a", "b"):
        with pytest.raises(pyrqlite.ProgrammingError, match="no such table"):
            connect_autocommit(f":memory:{name}").execute("SELECT * FROM t")


def test_file_keeps_its_data(connect_autocommit: Connect, tmp_path: Path) -> None:
    target = f"file:{tmp_path / 'kept'}"
    connection = pyrqlite.connect(target, autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (5)")
    connection.close()
    assert connect_autocommit(target).execute("SELECT a FROM t").fetchall() == [(5,)]


def test_file_is_shared_by_the_connections_of_a_process(
    connect_autocommit: Connect, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    first = connect_autocommit("file:kept")
    first.execute("CREATE TABLE t (a)")
    for other in (
        connect_autocommit("file:kept"),
        connect_autocommit("file:./kept"),
        connect_autocommit(f"file:{tmp_path}/kept"),
        connect_autocommit(
            "file:kept", log_values=True, timeout=5, connect_timeout=3, level="strong"
        ),
    ):
        other.execute("INSERT INTO t VALUES (1)")
    assert first.execute("SELECT count(*) FROM t").fetchone() == (4,)


def test_file_is_opened_while_another_thread_closes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = f"file:{tmp_path / 'kept'}"
    last = pyrqlite.connect(target)
    is_opening = threading.Event()
    failed: list[Exception] = []

    def open_again() -> None:
        is_opening.set()
        try:
            pyrqlite.connect(target).close()
        except pyrqlite.Error as error:
            failed.append(error)

    thread = threading.Thread(target=open_again)
    close = EmbeddedTransport.close_file

    def close_slowly(transport: EmbeddedTransport) -> None:
        if not is_opening.is_set():
            thread.start()
            is_opening.wait(20)
        close(transport)

    monkeypatch.setattr(EmbeddedTransport, "close_file", close_slowly)
    last.close()
    thread.join()
    assert failed == []


def test_file_in_use_by_a_server_is_refused(connect_autocommit: Connect, tmp_path: Path) -> None:
    target = f"file:{tmp_path / 'kept'}"
    with EmbeddedServer(target) as server, pytest.raises(pyrqlite.OperationalError) as caught:
        connect_autocommit(target)
    assert f"kept open: connect to {server.url}" in str(caught.value)
    connect_autocommit(target).execute("SELECT 1")


@pytest.mark.parametrize("io_mode", [SYNC, ASYNCIO], ids=["sync", "asyncio"])
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("text", "file is not a database"),
        ("folder", "unable to open database file"),
        ("missing/kept", os.strerror(errno.ENOENT)),
    ],
)
def test_file_that_cannot_be_opened(
    connect_autocommit: Connect, tmp_path: Path, io_mode: IOMode, name: str, why: str
) -> None:
    (tmp_path / "text").write_text("This is a text. " * 100)
    (tmp_path / "folder").mkdir()
    with pytest.raises(pyrqlite.OperationalError) as caught:
        connect_autocommit(f"file:{tmp_path / name}", io_mode=io_mode).execute("SELECT 1")
    assert f"{tmp_path / name} ({why})" in str(caught.value)


def test_file_that_is_damaged_while_it_is_open(connect_autocommit: Connect, tmp_path: Path) -> None:
    connection = connect_autocommit(f"file:{tmp_path / 'kept'}")
    connection.execute("CREATE TABLE t (a)")
    for name in ("kept", "kept-wal"):
        with (tmp_path / name).open("r+b") as file:
            file.write(b"garbage " * 20_000)
    for _ in range(2):
        with pytest.raises(pyrqlite.OperationalError, match="not a database") as caught:
            connection.execute("SELECT * FROM t")
        assert caught.value.sqlite_errorname == "SQLITE_NOTADB"

    with pytest.raises(pyrqlite.OperationalError, match="not a database"):
        connection.admin.backup(tmp_path / "backup.db")


def test_threads(connect_autocommit: Connect, tmp_path: Path) -> None:
    target = f"file:{tmp_path / 'kept'}"
    connect_autocommit(target).execute("CREATE TABLE t (a)")
    failures: list[BaseException] = []

    def work(who: int) -> None:
        try:
            connection = pyrqlite.connect(target, autocommit=True)
            for number in range(20):
                connection.execute("INSERT INTO t VALUES (?)", (who,))
                assert connection.execute("SELECT ?", (number,)).fetchone() == (number,)
            connection.close()
        except BaseException as failure:
            failures.append(failure)

    threads = [threading.Thread(target=work, args=(who,)) for who in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []
    assert connect_autocommit(target).execute("SELECT count(*) FROM t").fetchone() == (120,)


def test_errors_are_the_same_as_over_http(connect_autocommit: Connect) -> None:
    connection = connect_autocommit(":memory:")
    connection.execute("CREATE TABLE t (a UNIQUE)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(pyrqlite.IntegrityError):
        connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.ProgrammingError):
        connection.execute("SELECT nope")
    with pytest.raises(pyrqlite.NotSupportedError):
        connection.execute("PRAGMA writable_schema = ON")


def test_closing_twice_and_using_afterwards(connect_autocommit: Connect) -> None:
    connection = connect_autocommit(":memory:")
    connection.close()
    connection.close()
    with pytest.raises(pyrqlite.ProgrammingError):
        connection.execute("SELECT 1")
