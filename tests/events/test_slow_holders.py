"""A transaction that holds the database lock for long is logged while it still holds the lock."""

from __future__ import annotations

import logging
from contextlib import closing
from queue import SimpleQueue

import pytest

import pyrqlite
from pyrqlite._base import lease_renewal
from tests.events.test_log_handlers import Writer
from tests.support.servers import RunningServer

INSERT = "INSERT INTO log VALUES (?)"


@pytest.mark.every_case
@pytest.mark.parametrize("shares_connection", [False, True])
def test_only_handlers_that_use_the_database_wait(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, shares_connection: bool
) -> None:
    console = SimpleQueue[str]()

    def store(line: str) -> None:
        with holder if shares_connection else other as connection:
            connection.execute(INSERT, [line])

    handlers = [Writer(store), Writer(console.put)]
    monkeypatch.setattr(logging.getLogger("pyrqlite"), "handlers", handlers)
    with (
        closing(pyrqlite.connect(server.url)) as holder,
        closing(pyrqlite.connect(server.url)) as other,
    ):
        holder.executescript("CREATE TABLE log (line)")
        holder.execute("BEGIN IMMEDIATE")
        holder.execute(INSERT, ["secret"])
        holder.execute("SELECT count(*) FROM log")
        monkeypatch.setattr(lease_renewal, "_SLOW_SECONDS", 0)
        line = console.get(timeout=30)
        holder.commit()
        assert holder.execute("SELECT line FROM log").fetchall() == [("secret",), (line,)]
    assert line.startswith("thread 'MainThread' has held the database lock")
    assert line.endswith(f"began with: {INSERT}")
    assert console.empty()
