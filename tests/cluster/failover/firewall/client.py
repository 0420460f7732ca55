"""Run the workload in threads and tasks until told to stop, and report each event."""

import asyncio
import itertools
import os
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from multiprocessing.queues import SimpleQueue
from multiprocessing.synchronize import Event
from unittest import mock

import pyrqlite
import pyrqlite.aio
from pyrqlite._database.group_commit import Group
from pyrqlite._database.system_tables import idempotency_keys
from pyrqlite._transport.sans_io import RequestKind
from tests.cluster.failover.firewall.workload import TRANSACTIONS, WEIGHTS, Call, Steps


def report_groups(events: SimpleQueue, method: str, event: str) -> None:
    """Patch `Group` to report `event` whenever `method` is called on a multi-write group."""
    original = getattr(Group, method)

    def reporting(group: Group, outcome: object) -> None:
        if len(group.members) > 1 and group.members[0].request.kind is RequestKind.WRITE:
            is_task = threading.current_thread() is threading.main_thread()
            events.put((f"{event} of {'tasks' if is_task else 'threads'}", None))
        original(group, outcome)

    setattr(Group, method, reporting)


def accept_used_keys() -> None:
    """Disable the idempotency check, so that a retried write is applied twice."""
    keys = idempotency_keys
    original = keys.IdempotencyKey.use_in_group

    def use_in_group(key: idempotency_keys.IdempotencyKey) -> object:
        shared, own = original(key)
        return shared, own.replace("EXISTS", "0 AND EXISTS")

    mock.patch.object(keys, "_USE", keys._USE.replace(keys._IS_UNUSED, "1")).start()
    mock.patch.object(keys.IdempotencyKey, "use_in_group", use_in_group).start()


class Workers:
    """The threads and tasks of one machine, each with connections of its own."""

    def __init__(self, url: str, machine: str, events: SimpleQueue, stop: Event) -> None:
        self._url, self._machine, self._events, self._stop = url, machine, events, stop
        self._numbers = itertools.count(int(machine.rpartition(".")[2]), 256)

    @contextmanager
    def _call(self) -> Iterator[tuple[Steps, bool]]:
        """Yield a random call's statements and whether they form a transaction.

        Report the outcome on exit.
        """
        [kind] = random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        call = Call(
            next(self._numbers), time.monotonic(), machine=self._machine, kind=kind.__name__
        )
        try:
            yield kind(call), kind in TRANSACTIONS
        except (pyrqlite.OperationalError, pyrqlite.IntegrityError) as error:
            is_unknown = isinstance(error, pyrqlite.OutcomeUnknownError)
            call.outcome, call.error = "unknown" if is_unknown else "failed", type(error).__name__
            if not isinstance(error, pyrqlite.SerializationError | pyrqlite.IntegrityError):
                self._events.put(("gave up", None))
        call.end = time.monotonic()
        self._events.put((call.error or call.kind, call))

    def _thread(self) -> None:
        manual = pyrqlite.connect(self._url)
        autocommit = pyrqlite.connect(self._url, autocommit=True)
        while not self._stop.is_set():
            with self._call() as (steps, is_transaction):
                connection, cursor = manual if is_transaction else autocommit, None
                with suppress(StopIteration):
                    while True:
                        cursor = connection.execute(*steps.send(cursor))
                connection.commit()
            manual.rollback()
        manual.close()
        autocommit.close()

    async def _task(self) -> None:
        manual = await pyrqlite.aio.connect(self._url)
        autocommit = await pyrqlite.aio.connect(self._url, autocommit=True)
        while not self._stop.is_set():
            with self._call() as (steps, is_transaction):
                connection, cursor = manual if is_transaction else autocommit, None
                with suppress(StopIteration):
                    while True:
                        cursor = await connection.execute(*steps.send(cursor))
                await connection.commit()
            await manual.rollback()
        await manual.close()
        await autocommit.close()

    async def run(self, count: int) -> None:
        """Run `count` threads and `count` tasks."""
        loop = asyncio.get_running_loop()
        with ThreadPoolExecutor(count) as pool:
            threads = [loop.run_in_executor(pool, self._thread) for _ in range(count)]
            try:
                await asyncio.gather(*threads, *(self._task() for _ in range(count)))
            finally:
                self._stop.set()


def run(url: str, machine: str, count: int, broken: bool, events: SimpleQueue, stop: Event) -> None:
    """Move this process to `machine` and run the workers. Each event is a name and a call or None."""
    os.setns(os.open(f"/run/netns/{machine}", os.O_RDONLY), os.CLONE_NEWNET)
    report_groups(events, "distribute", "group")
    report_groups(events, "fail", "lost group")
    if broken:
        accept_used_keys()
    asyncio.run(Workers(url, machine, events, stop).run(count))
