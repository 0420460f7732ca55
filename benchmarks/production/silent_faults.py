"""How long calls wait after faults that send no reset and no error: the slowest of a read, a write and a commit."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pyrqlite
from tests.faults.silence import FAULTS, cluster_with_users, prepared
from tests.faults.wires import Wire
from tests.worlds import ASYNCIO, SYNC

_INSERT = "INSERT INTO event VALUES (?)"
_CALLS = (("SELECT ?", True), (_INSERT, True), (_INSERT, False))
_IDLE_SECONDS = 20


def _seconds(connection: pyrqlite.Connection, sql: str) -> float:
    began = time.monotonic()
    with suppress(
        pyrqlite.OutcomeUnknownError
    ):  # the clear error of a write; a read has to succeed
        connection.execute(sql, (uuid.uuid4().hex,))
        connection.commit()
    return time.monotonic() - began


def _slowest(hosts: Sequence[str], user: str, hurt: Callable[[], None]) -> float | str:
    url = f"http://{user}:secret@{','.join(hosts)}"
    with ExitStack() as stack, ThreadPoolExecutor(2 * len(_CALLS)) as pool:
        calls = [
            (stack.enter_context(closing(world.connect(url, autocommit=autocommit))), sql)
            for world in (SYNC, ASYNCIO)
            for sql, autocommit in _CALLS
        ]
        for call in calls:
            _seconds(*call)
        hurt()
        began = time.monotonic()
        try:
            return max(pool.map(lambda call: _seconds(*call), calls))
        except pyrqlite.OperationalError as error:
            return f"{type(error).__name__} after {time.monotonic() - began:.0f}"


def measure(binary: Path, directory: Path) -> dict[str, float | str]:
    """Return the seconds for each fault, and how many writes were applied twice."""
    figures: dict[str, float | str] = {}
    with cluster_with_users(binary, directory) as cluster:
        url = f"http://admin:secret@{','.join(node.http_address for node in cluster.nodes)}"
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            connection.execute("CREATE TABLE event (token TEXT)")
            for fault, user in zip(FAULTS, ("admin", "no-status", "no-status"), strict=True):
                with prepared(cluster, fault) as (hosts, hurt):
                    figures[f"{fault}, user {user}, s"] = _slowest(hosts, user, hurt)
            with Wire(cluster.leader().http_port) as wire:

                def forget() -> None:
                    time.sleep(_IDLE_SECONDS)
                    wire.forget()

                figures["idle sockets forgotten, s"] = _slowest([wire.address], "admin", forget)
            twice = "SELECT count(*) - count(DISTINCT token) FROM event"
            figures["applied twice, writes"] = connection.execute(twice).fetchall()[0][0]
    return figures
