"""Discarding a connection with uncommitted writes emits a warning, as `close()` does."""

import asyncio
import gc
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from sqlalchemy import create_engine, text

import pyrqlite
import pyrqlite.aio
import pyrqlite.dbapi2
import pyrqlite.sqlite3
from pyrqlite import UncommittedWarning
from tests.support.servers import RunningServer

INSERT = "INSERT INTO t VALUES (1)"


@pytest.fixture
def url(server: RunningServer) -> str:
    gc.collect()  # collect connections left by other tests
    connection = pyrqlite.connect(server.url, autocommit=True)
    connection.execute("CREATE TABLE t (a)")
    connection.close()
    return server.url


@pytest.mark.parametrize(
    "connect",
    [
        pyrqlite.connect,
        pyrqlite.sqlite3.connect,
        partial(pyrqlite.dbapi2.connect, autocommit=False),
        lambda url: asyncio.run(write_in_task(url)),
    ],
    ids=["blocking", "sqlite3", "version 2", "asyncio"],
)
def test_dropping_uncommitted_writes_warns(url: str, connect: Callable[[str], Any]) -> None:
    held = [connect(url)]
    if not held[0].in_transaction:
        held[0].execute(INSERT)
    with pytest.warns(UncommittedWarning, match="was dropped with 1 uncommitted"):
        held.clear()


async def write_in_task(url: str) -> Any:
    connection = await pyrqlite.aio.connect(url)
    await connection.execute(INSERT)
    return connection


@pytest.mark.filterwarnings("error")
def test_no_warning_without_uncommitted_writes(url: str) -> None:
    for end in ("commit", "rollback"):
        connection = pyrqlite.connect(url)
        connection.execute(INSERT)
        getattr(connection, end)()
        connection.execute("SELECT * FROM t")
    engine = create_engine(url.replace("http", "rqlite"))
    engine.connect().execute(text(INSERT))  # the pool rolls it back
    del connection, engine
    gc.collect()


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
@pytest.mark.parametrize(
    ("end", "warnings"),
    [
        ("", 1),
        ("raise RuntimeError", 1),
        ("start_daemon()", 1),
        ("pyrqlite.register_adapter(set, lambda _: 1)", 1),
        ("os.fork() or sys.exit(); os.wait(); connection.commit()", 0),
        ("atexit.register(connection.commit); start_daemon()", 0),
        ("ends.append(connection.commit); start_daemon()", 1),
        ("ends.append(connection.close)", 1),
    ],
)
def test_warning_at_interpreter_exit(url: str, end: str, warnings: int) -> None:
    program = f"""if True:
        import atexit, os, sys, threading
        start_daemon = threading.Thread(target=lambda: threading.Event().wait(), daemon=True).start
        ends = []
        atexit.register(lambda: [end() for end in ends])
        import pyrqlite
        connection = pyrqlite.connect({url!r})
        connection.execute({INSERT!r})
        {end}
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.stderr.count("UncommittedWarning") == warnings, done.stderr
    assert done.stderr.count("lost unless a later atexit handler commits") == warnings
    assert "Exception ignored" not in done.stderr


@pytest.mark.parametrize(
    "callback",
    [
        "pyrqlite.events.listeners.append(lambda call: None)",
        "pyrqlite.register_adapter(set, lambda value: 1)",
    ],
    ids=["listener", "adapter"],
)
def test_objects_that_outlive_their_modules_exit_quietly(url: str, callback: str) -> None:
    """The driver holds the callback, and thereby the globals of the main module."""
    program = f"""if True:
        import pyrqlite, pyrqlite.events, pyrqlite.sqlite3
        {callback}
        connections = [pyrqlite.connect({url!r}), pyrqlite.sqlite3.connect({url!r})]
        for connection in connections:
            connection.execute({INSERT!r})
            connection.commit()

        stream = pyrqlite.connect({url!r}).cursor().stream("VALUES (1), (2)")
        next(stream)
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
