"""A process that cannot start threads, as at its shutdown or its limit, can still write."""

import threading

import pytest

from tests.support.clients import Connect
from tests.support.servers import RunningServer


def test_first_write(
    server: RunningServer, connect_autocommit: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = threading.Thread.start

    def refuse(thread: threading.Thread) -> None:
        if thread.name.startswith("pyrqlite"):
            raise RuntimeError("can't create new thread at interpreter shutdown")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    connection = connect_autocommit(server.url)
    connection.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]
