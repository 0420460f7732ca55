"""Processes that keep writing while a test injects faults. A writer exits at its first error.

Each writer has its own process, because the connections of one process share what they learn about
the cluster.
"""

import itertools
import json
import select
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from pyrqlite import Connection, events
from tests import ROOT
from tests.support.background import Process
from tests.support.io_modes import ASYNCIO, SYNC, IOMode
from tests.support.rqlited import wait_until
from tests.support.secured import DNS_NAME

# Less than the driver's default `timeout`, which a writer must not need to leave a frozen node.
_PROGRESS_SECONDS = 50.0
# Leaves CPU time for the nodes.
_PACE_SECONDS = 0.25


class Writer(Process):
    """A process that inserts 0, 1, 2, ... into `table`, and logs each acknowledged write.

    In that process, `DNS_NAME` resolves to `hosts`.
    """

    def __init__(
        self, url: str, table: str, folder: Path, io_mode: IOMode = SYNC, hosts: Sequence[str] = ()
    ) -> None:
        self.table = table
        log = folder / f"{table}.jsonl"
        log.unlink(missing_ok=True)
        command = [sys.executable, "-m", __name__, url, table, io_mode.name, *hosts]
        super().__init__(command, log, ROOT, stdin=subprocess.PIPE, stderr=None)

    def writes(self) -> list[list[str]]:
        """Return, for each acknowledged write, the node address of each of its requests."""
        assert not self.poll(), f"the writer {self.table} failed: see the captured stderr"
        *lines, _incomplete = self.output.split("\n")
        return [json.loads(line) for line in lines]

    def wait_for_writes(self, count: int) -> None:
        """Wait until `count` writes in total are acknowledged."""
        wait_until(
            lambda: len(self.writes()) >= count,
            what=f"the writer {self.table} makes progress",
            seconds=_PROGRESS_SECONDS,
        )

    def stop_and_check(self, connection: Connection) -> None:
        """Let the current write finish, and assert that every write is stored exactly once."""
        self.communicate(timeout=_PROGRESS_SECONDS)
        expected = [(number,) for number in range(len(self.writes()))]
        query = f'SELECT number FROM "{self.table}" ORDER BY number'
        assert connection.execute(query, level="strong").fetchall() == expected, self.table


def create_table(connection: Connection, table: str) -> None:
    """Create a writer's table. It has no constraint that would hide a repeated write."""
    connection.execute(f'CREATE TABLE "{table}" (id INTEGER PRIMARY KEY, number INTEGER)')


def wait_for_progress(writers: Iterable[Writer], count: int = 4) -> None:
    """Wait until each writer has completed `count` more writes."""
    goals = [(writer, len(writer.writes()) + count) for writer in writers]
    for writer, goal in goals:
        writer.wait_for_writes(goal)


def _resolve_name_to(hosts: Sequence[str]) -> None:
    real = socket.getaddrinfo

    def getaddrinfo(name: str, *args: Any, **kwargs: Any) -> list[Any]:
        names = hosts if name == DNS_NAME else [name]
        return [record for host in names for record in real(host, *args, **kwargs)]

    socket.getaddrinfo = getaddrinfo  # type: ignore[assignment]


def _write_until_stdin_closes(url: str, table: str, mode: str, *hosts: str) -> None:
    """Alternate between an autocommit insert and a transaction that reads first."""
    io_mode = ASYNCIO if mode == ASYNCIO.name else SYNC
    _resolve_name_to(hosts)
    calls: list[events.Call] = []
    events.listeners.append(calls.append)
    insert = f'INSERT INTO "{table}" (number) VALUES (?)'

    def read_and_insert(number: int, connection: Connection) -> None:
        [(count,)] = connection.execute(f'SELECT count(*) FROM "{table}"').fetchall()
        assert count == number, f"{table} has {count} rows after {number} writes"
        connection.execute(insert, (number,))

    with closing(io_mode.connect(url, autocommit=True)) as connection:
        for number in itertools.count():
            if number % 2:
                io_mode.run_transaction(connection, partial(read_and_insert, number))
            else:
                connection.execute(insert, (number,))

            nodes = [request.node for call in calls for request in call.requests]
            print(json.dumps(nodes), flush=True)
            calls.clear()

            if select.select([sys.stdin], [], [], _PACE_SECONDS)[0]:
                return


if __name__ == "__main__":
    _write_until_stdin_closes(*sys.argv[1:])
