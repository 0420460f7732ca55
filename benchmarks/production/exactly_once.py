"""The space that `exactly_once` takes, on three nodes."""

from __future__ import annotations

import multiprocessing
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pyrqlite
from benchmarks.servers import rqlited

_CLIENTS = 8
_WRITES = 3000
_PROCESSES = 7 * 24 * 4
_WEEK = 7 * 24 * 3600


def _write(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("UPDATE counter SET n = n + 1")


def _write_at(url: str, now: float) -> None:
    with patch("time.time", lambda: now):
        _write(url)


def _used_bytes(connection: pyrqlite.Connection) -> int:
    return int(connection.execute("SELECT sum(pgsize - unused) FROM dbstat").fetchone()[0])


def measure(binary: Path, directory: Path) -> dict[str, float | str]:
    """Return by how much the database grows. Each write has a connection of its own."""
    with (
        rqlited(binary, directory, 3, foreign_keys=True) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.executescript("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)")
        _write(server.url)
        at_first = _used_bytes(connection)
        with ThreadPoolExecutor(_CLIENTS) as threads:
            list(threads.map(_write, [server.url] * _WRITES))
        between = _used_bytes(connection)
        with multiprocessing.get_context("fork").Pool(_CLIENTS, maxtasksperchild=1) as processes:
            for number in range(_PROCESSES):
                processes.apply(_write_at, (server.url, time.time() + _WEEK * number / _PROCESSES))
        of_threads, of_processes = between - at_first, _used_bytes(connection) - between
        (applied,) = connection.execute("SELECT n FROM counter").fetchone()
    return {
        f"{_WRITES} writes of {_CLIENTS} threads, bytes": of_threads,
        f"then {_PROCESSES} processes with one write in a simulated week, more bytes": of_processes,
        "applied more or less than sent, writes": applied - (1 + _WRITES + _PROCESSES),
    }
