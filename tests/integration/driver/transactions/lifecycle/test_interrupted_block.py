"""An exception from a signal handler never loses a write silently, wherever it is raised."""

import socket
import sys
import threading
import time
from contextlib import AbstractContextManager, closing, suppress
from linecache import getline
from traceback import format_exception
from types import FrameType
from typing import Any
from unittest import mock

import pytest

import pyrqlite
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite._transaction.validation.commit import Committer
from tests.support.interrupts import TimeLimitError
from tests.support.servers import RunningServer

INTERRUPTS = pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, TimeLimitError])


@INTERRUPTS
def test_connection_is_usable_afterwards(server: RunningServer, error: type[BaseException]) -> None:
    """The application cannot retry the exit from a block, so no failed transaction may stay open."""
    with closing(pyrqlite.connect(server.url)) as connection:
        interrupt = mock.patch.object(Committer, "run", side_effect=error)
        with pytest.raises(error), interrupt, connection:
            connection.execute("CREATE TABLE t (n)")
        assert not connection.in_transaction
        with connection:
            connection.execute("CREATE TABLE t (n)")


@INTERRUPTS
def test_no_write_is_seen_but_not_committed(error: type[BaseException]) -> None:
    with closing(pyrqlite.connect(":memory:")) as connection:
        connection.executescript("CREATE TABLE t (id TEXT PRIMARY KEY)")
        with mock.patch.object(StatementLog, "add_write", side_effect=error), pytest.raises(error):
            connection.execute("INSERT INTO t VALUES ('a')")
        with pytest.raises(pyrqlite.OperationalError, match="interrupted"):
            connection.execute("SELECT * FROM t")


@pytest.mark.parametrize("verb", ["SAVEPOINT", "RELEASE", "ROLLBACK TO"])
def test_no_savepoint_is_left_half_done(verb: str) -> None:
    method = verb.lower().replace(" ", "_")
    with closing(pyrqlite.connect(":memory:")) as connection:
        connection.executescript("CREATE TABLE t (id TEXT PRIMARY KEY)")
        connection.execute("SAVEPOINT s")
        connection.execute("INSERT INTO t VALUES ('a')")
        interrupt = mock.patch.object(StatementLog, method, side_effect=TimeLimitError)
        with interrupt, pytest.raises(TimeLimitError):
            connection.execute(f"{verb} s")
        with pytest.raises(pyrqlite.OperationalError, match="interrupted"):
            connection.execute("SELECT * FROM t")


def next_receive_raises(error: BaseException) -> AbstractContextManager[object]:
    due, recv, own = [error], socket.socket.recv, threading.get_ident()

    def receive(sock: socket.socket, *arguments: int) -> bytes:
        if due and threading.get_ident() == own:  # the embedded server has sockets too
            raise due.pop()
        return recv(sock, *arguments)

    return mock.patch.object(socket.socket, "recv", receive)


def test_application_timeout_is_not_mistaken_for_socket_timeout(server: RunningServer) -> None:
    alarm = TimeoutError("timed out")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("SELECT 1")
        with next_receive_raises(alarm), pytest.raises(TimeoutError) as raised:
            connection.execute("SELECT 2")
        assert raised.value is alarm
        assert connection.execute("SELECT 3").fetchall() == [(3,)]


def test_socket_timeout_is_recognized_with_frozen_clock(server: RunningServer) -> None:
    """Application tests often freeze the clock. A socket timeout must not appear premature then."""
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("SELECT 1")
        with (
            next_receive_raises(TimeoutError("timed out")),
            mock.patch("time.monotonic", return_value=time.monotonic()),
            mock.patch("time.perf_counter", return_value=time.perf_counter()),
        ):
            assert connection.execute("SELECT 2").fetchall() == [(2,)]


def commit_until_new_line(connection: pyrqlite.Connection, seen: set[tuple[str, int]]) -> Any:
    """Interrupt a commit at the first line not in `seen`. Return the error, or None if no line is new."""

    def trace(frame: FrameType, event: str, _: object) -> Any:
        line = frame.f_code.co_filename, frame.f_lineno
        if not line[0].endswith(("_runner.py", "transaction.py", "commit.py")):
            return None
        # Signal handlers never run at `try:`, which is a no-op.
        if event == "line" and line not in seen and getline(*line).strip() != "try:":
            seen.add(line)
            raise TimeLimitError
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        connection.commit()
    except TimeLimitError as error:
        return error
    finally:
        sys.settrace(before)
    return None


@pytest.mark.own_process
def test_a_second_commit_fails_or_stores(server: RunningServer) -> None:
    seen: set[tuple[str, int]] = set()
    with closing(pyrqlite.connect(server.url, exactly_once=True)) as connection:
        connection.executescript("CREATE TABLE t (n)")
        while True:
            n = len(seen)
            connection.execute("INSERT INTO t VALUES (?)", (n,))
            # The error keeps the frames of the first commit alive, as it does in an `except` block.
            if (error := commit_until_new_line(connection, seen)) is None:
                break
            is_committed = False
            with suppress(pyrqlite.OperationalError):
                connection.commit()
                is_committed = True
            connection.rollback()
            [(count,)] = connection.execute("SELECT count(*) FROM t WHERE n = ?", (n,))
            assert count == 1 or (count, is_committed) == (0, False), format_exception(error)[-4:]
    assert len(seen) > 50
