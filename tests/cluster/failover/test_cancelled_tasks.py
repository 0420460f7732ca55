"""Tasks are cancelled mid-operation while the leader is killed or suspended."""

import asyncio
import itertools
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import pytest

from pyrqlite import OperationalError, OutcomeUnknownError, SerializationError, aio
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.cluster.failover.clusters import Fault, kill, step_down, stop
from tests.support.fault_clients import SECONDS, Operation, Tally, check, connection_factory
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
CLIENTS, BEFORE, BEHIND = 6, 4, 8


class CancelledTally(Tally):
    """A tally that also counts cancelled operations."""

    cancelled = 0


class CancellingTransport:
    """A transport wrapper that randomly cancels the task a few loop iterations into a request."""

    def __init__(self, transport: Any, chance: random.Random) -> None:
        self.transport = transport
        self._chance = chance
        self._task = asyncio.current_task()
        self.calm = False

    async def send(self, node: Node, request: Request) -> Response:
        if not self.calm and self._chance.random() < 0.1:
            assert self._task is not None
            self._cancel(self._task, self._chance.randrange(12))
        return await self.transport.send(node, request)

    async def close(self) -> None:
        """Never called, because the wrapped transport is restored before closing."""

    def _cancel(self, task: asyncio.Task[Any], iterations: int) -> None:
        loop = asyncio.get_running_loop()
        if iterations:
            loop.call_soon(self._cancel, task, iterations - 1)
        elif not self.calm:
            self.calm = True
            task.cancel()


class Client:
    """A task that runs operations on its connection until `goal` of them are acknowledged."""

    def __init__(self, number: int, tally: CancelledTally) -> None:
        self.goal = float("inf")
        self.done = 0
        self._number = number
        self._tally = tally
        self._chance = random.Random(number)

    async def work(self, connection: aio.AsyncConnection) -> None:
        transport = connection._transport
        connection._transport = cancelling = CancellingTransport(transport, self._chance)
        try:
            for number in itertools.count():
                if self.done >= self.goal:
                    return
                await self._try(connection, cancelling, (self._number, number))
        finally:
            connection._transport = transport

    async def _try(
        self, connection: aio.AsyncConnection, cancelling: CancellingTransport, operation: Operation
    ) -> None:
        perform = self._chance.choice((_transact, _script))
        cancelling.calm = False
        tally = self._tally
        try:
            try:
                await perform(connection, operation)
            except asyncio.CancelledError:
                if not cancelling.calm:  # the test ends
                    raise
                tally.cancelled += 1
                await self._next(connection)
                tally.failed.add(operation)
                return
            finally:
                cancelling.calm = True
                assert not connection.in_transaction
        except OutcomeUnknownError as error:
            (tally.acknowledged if error.applied else tally.ambiguous).add(operation)
            tally.errors.append(error)
        except OperationalError as error:
            tally.failed.add(operation)
            tally.errors.append(error)
        else:
            tally.acknowledged.add(operation)
            tally.at.append(time.monotonic())
            self.done += 1

    async def _next(self, connection: aio.AsyncConnection) -> None:
        """Run another statement, which reports an unknown outcome of the previous statement."""
        while True:
            try:
                await connection.execute("SELECT 1")
            except OutcomeUnknownError:
                raise
            except OperationalError:
                continue
            return


async def _transact(connection: aio.AsyncConnection, operation: Operation) -> None:
    while True:
        with suppress(SerializationError):
            async with connection.transaction():
                (n,) = await (await connection.execute("SELECT n FROM total")).fetchone()
                for part in (0, 1):
                    row = (*operation, part)
                    await connection.execute("INSERT INTO written VALUES (?, ?, ?)", row)
                await connection.execute("UPDATE total SET n = ?", (n + 1,))
            return


async def _script(connection: aio.AsyncConnection, operation: Operation) -> None:
    client, number = operation
    await connection.executescript(
        f"INSERT INTO written VALUES ({client}, {number}, 0); "
        f"INSERT INTO written VALUES ({client}, {number}, 1); UPDATE total SET n = n + 1"
    )


async def _run_with_fault(
    cluster: RqlitedCluster, fault: Fault, exactly_once: bool
) -> CancelledTally:
    tally = CancelledTally()
    clients = [Client(number, tally) for number in range(CLIENTS)]
    url = f"http://{','.join(cluster.hosts)}"

    async def run(client: Client) -> None:
        options: dict[str, Any] = {"timeout": 2.0, "connect_timeout": 1.0}
        async with aio.connect(
            url, autocommit=True, exactly_once=exactly_once, **options
        ) as connection:
            await client.work(connection)

    tasks = [asyncio.ensure_future(run(client)) for client in clients]
    while not all(client.done >= BEFORE for client in clients):
        await _poll_tasks(tasks)
    leader = await asyncio.to_thread(cluster.leader)
    await asyncio.to_thread(fault, cluster, leader)
    for client in clients:
        client.goal = client.done + BEHIND
    await asyncio.wait_for(asyncio.gather(*tasks), SECONDS)
    return tally


async def _poll_tasks(tasks: Sequence[asyncio.Future[None]]) -> None:
    done, _ = await asyncio.wait(tasks, timeout=0.01)
    for task in done:
        task.result()


@pytest.mark.parametrize(
    ("fault", "exactly_once"), [(kill, False), (stop, True), (step_down, True)]
)
def test_reported_outcomes_match_stored_data(
    cluster: RqlitedCluster, fault: Fault, exactly_once: bool
) -> None:
    tally = asyncio.run(_run_with_fault(cluster, fault, exactly_once))
    cluster.revive()
    tally.show_errors()
    check(connection_factory(cluster.hosts, timeout=30.0), tally, parts=2)
    assert tally.cancelled
    if exactly_once:
        assert not tally.ambiguous
    print(tally.summary(f"{fault.__name__}, {tally.cancelled} cancelled"))
