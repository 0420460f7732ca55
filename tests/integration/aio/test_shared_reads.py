"""Concurrent key lookups are merged into one statement without changing their results."""

import asyncio
import json
import math
import sqlite3
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import OperationalError, ProgrammingError, aio
from pyrqlite._database import group_commit
from pyrqlite._database.reads.query import MAX_UNMERGED_READS
from pyrqlite._database.state import read_your_writes
from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.event_loop import AsyncioTransport
from pyrqlite._transport.sans_io import Request, Response, ResponseLost
from pyrqlite.node import Node
from tests.support.clients import as_process
from tests.support.servers import RunningServer

pytestmark = pytest.mark.usefixtures("fake_clock")

SECONDS = 20.0
SCRIPT = """
CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE NOT NULL UNIQUE, v, size REAL);
CREATE TABLE pair (a TEXT NOT NULL, b NOT NULL, column1, PRIMARY KEY (a, b)) WITHOUT ROWID;
INSERT INTO item VALUES (1, 'Ada', x'00ff', 0.1), (2, '2', '[1]', 9e999);
INSERT INTO item VALUES (3, 'ü"', NULL, 3), (4, 'x''00''', 1, 1e300);
INSERT INTO pair VALUES ('1', 1, 'number'), ('1', '1', 'text'), ('1', x'31', 'blob'), ('1.5', 1.5, 'real');
"""
BY_ID = "SELECT name FROM item WHERE id = ?"
KEYS: list[Any] = [1, "1", 1.0, b"1", 1.5, "1.5", 2, "2", 3, 4, None, "ADA", 'ü"', 2**63 - 1, 1]


class Wire:
    """Records requests from event loops, and awaits `before` before sending a merged request."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.before: Callable[[], Awaitable[object]] | None = None

    @property
    def members(self) -> list[int]:
        """The number of reads in each request, assuming one parameter per read."""
        return [len(json.loads(request.body or b"")[-1]) - 1 for request in self.requests]


@pytest.fixture(autouse=True)
def _no_discovery(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyrqlite._cluster.cluster.Cluster.is_update_due", lambda *_: False)


@pytest.fixture(autouse=True)
def _first_read_loads_schema(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyrqlite._database.state.schema_cache._SPARE_READS", 0)


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Wire:
    made, send = Wire(), AsyncioTransport.send

    async def recorded(transport: AsyncioTransport, node: Node, request: Request) -> Response:
        if request.path == "/db/query":
            made.requests.append(request)
        if made.before is not None and b"_pyrqlite_k" in (request.body or b""):
            before, made.before = made.before, None
            await before()
        return await send(transport, node, request)

    monkeypatch.setattr(AsyncioTransport, "send", recorded)
    return made


Test = Callable[[aio.AsyncConnection], Awaitable[None]]


@pytest.fixture
def run(server: RunningServer, wire: Wire) -> Callable[[Test], None]:
    async def main(test: Test) -> None:
        connection = await aio.connect(server.url, autocommit=True)
        try:
            await connection.executescript(SCRIPT)
            await rows(connection, BY_ID, [1])
            wire.requests.clear()
            await asyncio.wait_for(test(connection), SECONDS)
        finally:
            await connection.close()

    return lambda test: asyncio.run(main(test))


async def rows(connection: aio.AsyncConnection, sql: str, values: Any, **options: Any) -> Any:
    return await (await connection.execute(sql, values, **options)).fetchall()


async def run_merged_reads(connection: aio.AsyncConnection, *reads: Awaitable[Any]) -> list[Any]:
    """Run `reads` while other reads occupy all unmerged request slots. Return their outcomes."""
    first = [rows(connection, BY_ID, [1]) for _ in range(MAX_UNMERGED_READS)]
    return (await asyncio.gather(*first, *reads, return_exceptions=True))[MAX_UNMERGED_READS:]


def test_merged_reads_match_sqlite(run: Callable[[Test], None], wire: Wire) -> None:
    queries: list[tuple[str, Callable[[Any], Any]]] = [
        ("SELECT id, name, v, size FROM item WHERE id = ?", lambda key: [key]),
        ("SELECT id AS n FROM item WHERE ? = name", lambda key: [key]),
        ("SELECT i.v FROM item i WHERE i.name = :k AND v IS NOT :k LIMIT 21", lambda k: {"k": k}),
        ("SELECT v FROM item WHERE rowid IN (?) AND size < ?", lambda key: [key, "2"]),
        ("SELECT v FROM item WHERE id = ? LIMIT 1 OFFSET 1", lambda key: [key]),
        ("SELECT column1, b FROM pair WHERE b = ?2 AND a = ?1", lambda key: [1, key]),
        ("SELECT column1 FROM pair WHERE a = ?1 AND b = ?1", lambda key: [key]),
    ]

    async def test(connection: aio.AsyncConnection) -> None:
        with closing(sqlite3.connect(":memory:")) as oracle:
            oracle.executescript(SCRIPT)
            for sql, values in queries:
                alone = await connection.execute(sql, values(1))
                wire.requests.clear()
                cursors = await run_merged_reads(
                    connection, *[connection.execute(sql, values(key)) for key in KEYS]
                )
                assert len(wire.requests) == MAX_UNMERGED_READS + 1, sql
                for key, cursor in zip(KEYS, cursors, strict=True):
                    expected = oracle.execute(sql, values(key)).fetchall()
                    assert repr(await cursor.fetchall()) == repr(expected), (sql, key)
                    assert cursor.description == alone.description
                    assert cursor.rowcount == len(expected)

    run(test)


def test_potentially_slow_queries_are_not_merged(run: Callable[[Test], None], wire: Wire) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        for condition in (
            "size = ?",
            "id = v + ?",
            "id = ? OR v",
            "name = ? COLLATE BINARY",
            "id = ? AND length(v)",
            "id = ? AND v IN (SELECT b FROM pair)",
            "id = 1 LIMIT ?",
        ):
            sql = f"SELECT v FROM item WHERE {condition}"
            wire.requests.clear()
            found = await run_merged_reads(
                connection, *[rows(connection, sql, [1]) for _ in range(3)]
            )
            assert all(isinstance(result, list) for result in found)
            assert len(wire.requests) == MAX_UNMERGED_READS + 3, sql

    run(test)


def test_only_reads_with_same_options_and_user_are_merged(
    run: Callable[[Test], None], wire: Wire, server: RunningServer
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        same = await aio.connect(server.url, autocommit=True)
        other = await aio.connect(server.url, autocommit=True, user="other", password="word")
        await rows(other, BY_ID, [1])
        wire.requests.clear()
        await run_merged_reads(
            connection,
            *[rows(reader, BY_ID, [1]) for reader in (connection, same)],
            *[rows(connection, BY_ID, [1], level="strong") for _ in range(3)],
            *[rows(connection, BY_ID, [1], timeout=7) for _ in range(5)],
            *[rows(other, BY_ID, [1]) for _ in range(MAX_UNMERGED_READS + 6)],
        )
        shared = {
            count: (request.parameters.get("level") == "strong", request.timeout == 7)
            for count, request in zip(wire.members, wire.requests, strict=True)
            if count > 1
        }
        assert shared == {2: (False, False), 3: (True, False), 5: (False, True), 6: (False, False)}
        await same.close()
        await other.close()

    run(test)


def test_a_read_neither_joins_nor_waits_for_a_sent_request(
    run: Callable[[Test], None], wire: Wire
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        async def meanwhile() -> None:
            await connection.execute("UPDATE item SET name = 'new' WHERE id = 2")
            later = await run_merged_reads(
                connection, *[rows(connection, BY_ID, [2]) for _ in range(3)]
            )
            assert later == [[("new",)]] * 3

        wire.before = meanwhile
        found = await run_merged_reads(
            connection, *[rows(connection, BY_ID, [1]) for _ in range(2)]
        )
        assert found == [[("Ada",)]] * 2
        assert wire.members.count(2) == 1

    run(test)


def test_reads_after_a_pause_are_merged(
    run: Callable[[Test], None], wire: Wire, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        monkeypatch.setattr(read_your_writes, "_RESTART_SECONDS", -math.inf)
        found = await run_merged_reads(
            connection, *[rows(connection, BY_ID, [n]) for n in (2, 9, 1)]
        )
        assert found == [[("2",)], [], [("Ada",)]]
        assert wire.members[MAX_UNMERGED_READS:] == [3]
        assert wire.requests[-1].parameters["level"] == "linearizable"

    run(test)


def test_error_affects_only_its_own_read(run: Callable[[Test], None], wire: Wire) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        await connection.execute("UPDATE item SET name = CAST(x'ff' AS TEXT) WHERE id = 2")
        sql = f"{BY_ID} AND 1"  # unique SQL, because the driver remembers its fallback
        good, bad = await run_merged_reads(
            connection, *[rows(connection, sql, [n]) for n in (1, 2)]
        )
        assert good == [("Ada",)]
        assert isinstance(bad, OperationalError)
        assert 2 in wire.members

    run(test)


def test_schema_change_reaches_every_merged_read(
    run: Callable[[Test], None], wire: Wire, server: RunningServer
) -> None:
    def outside(sql: str) -> Callable[[], Awaitable[None]]:
        async def change() -> None:
            with closing(
                pyrqlite.connect(server.url, autocommit=True, user="x", password="y")
            ) as c:
                c.execute(sql)

        return change

    async def test(connection: aio.AsyncConnection) -> None:
        sql = "SELECT v FROM item WHERE id = ?"
        wire.before = outside("ALTER TABLE item RENAME v TO V")
        cursors = await run_merged_reads(
            connection, *[connection.execute(sql, [n]) for n in (4, 9)]
        )
        assert [(cursor.column_names, await cursor.fetchall()) for cursor in cursors] == [
            (("V",), [(1,)]),
            (("V",), []),
        ]
        await rows(connection, BY_ID, [1])
        wire.before = outside("DROP TABLE item")
        one, two = await run_merged_reads(
            connection, *[rows(connection, BY_ID, [n]) for n in (1, 2)]
        )
        assert one is not two
        assert all(isinstance(error, ProgrammingError) for error in (one, two))
        assert str(one) == "no such table: item"

    run(test)


def test_merged_read_is_retried_after_lost_response(
    run: Callable[[Test], None], wire: Wire
) -> None:
    async def lose() -> None:
        raise ResponseLost("reset")

    async def test(connection: aio.AsyncConnection) -> None:
        wire.before = lose
        found = await run_merged_reads(connection, *[rows(connection, BY_ID, [n]) for n in (1, 2)])
        assert found == [[("Ada",)], [("2",)]]
        assert 2 in wire.members

    run(test)


@pytest.mark.parametrize("victim", ["member", "waiting member", "flusher", "new flusher"])
def test_cancellation_does_not_affect_other_reads(
    run: Callable[[Test], None], wire: Wire, victim: str
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        async def cancel() -> None:
            flushers = [task for task in asyncio.all_tasks() if "groups" in task.get_name()]
            (flushers if "flusher" in victim else tasks[MAX_UNMERGED_READS:])[0].cancel()
            await asyncio.sleep(0)

        keys = [1] * (MAX_UNMERGED_READS + 1) + [2, 9]
        tasks = [asyncio.create_task(rows(connection, BY_ID, [key])) for key in keys]
        if " " in victim:
            await asyncio.create_task(cancel())
        else:
            wire.before = cancel
        first, *others = (await asyncio.gather(*tasks, return_exceptions=True))[MAX_UNMERGED_READS:]
        assert others == [[("2",)], []]
        assert isinstance(first, list if "flusher" in victim else asyncio.CancelledError)

    run(test)


def test_deadline_does_not_affect_other_reads(
    run: Callable[[Test], None], wire: Wire, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        monkeypatch.setattr(group_commit, "_MIN_TIMEOUT", 0.0)
        hasty = await aio.connect(server.url, autocommit=True, deadline=2)
        first = [
            asyncio.create_task(rows(connection, BY_ID, [1])) for _ in range(MAX_UNMERGED_READS)
        ]
        late = asyncio.create_task(rows(hasty, BY_ID, [1]))
        wire.before = lambda: asyncio.wait([late])
        assert await asyncio.create_task(rows(connection, BY_ID, [2])) == [("2",)]
        assert isinstance(late.exception(), OperationalError)
        assert wire.members[MAX_UNMERGED_READS] == 2
        await asyncio.gather(*first, hasty.close())

    run(test)


def test_schema_load_is_shared_only_between_equal_timeouts(
    run: Callable[[Test], None], wire: Wire, server: RunningServer
) -> None:
    async def test(connection: aio.AsyncConnection) -> None:
        others = [await aio.connect(server.url, autocommit=True, timeout=t) for t in (5, 60, 5)]
        connection._session.database.expire_schema()
        await asyncio.gather(*[rows(other, BY_ID, [1]) for other in others])
        loads = [request for request in wire.requests if "linearizable" in request.target]
        assert [request.timeout for request in loads] == [5, 60]
        await asyncio.gather(*[other.close() for other in others])

    run(test)


def test_threads_share_a_request(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    waiting, may_send, bodies = threading.Semaphore(0), threading.Event(), list[bytes]()
    send, join = BlockingTransport.send, group_commit.GroupQueues.join

    def held(transport: BlockingTransport, node: Node, request: Request) -> Response:
        if request.path == "/db/query":
            bodies.append(request.body or b"")
            waiting.release()
            assert may_send.wait(SECONDS)
        return send(transport, node, request)

    def counted(queues: group_commit.GroupQueues, member: group_commit.GroupMember) -> bool:
        if not (may_send_now := join(queues, member)):
            waiting.release()
        return may_send_now

    def read(key: int) -> Sequence[Any]:
        return connection.execute(BY_ID, [key]).fetchall()

    keys = [1] * (MAX_UNMERGED_READS + 1) + [2, 9, 1]
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCRIPT)
        expected = list(map(read, keys))
        monkeypatch.setattr(BlockingTransport, "send", held)
        monkeypatch.setattr(group_commit.GroupQueues, "join", counted)
        monkeypatch.setattr(group_commit._Queue, "is_slow", lambda _: False)
        with ThreadPoolExecutor(len(keys)) as pool:
            results = []
            for key in keys:
                results.append(pool.submit(read, key))
                assert waiting.acquire(timeout=SECONDS)
            may_send.set()
            assert [future.result(SECONDS) for future in results] == expected
    assert [json.loads(body)[-1][1:] for body in bodies[MAX_UNMERGED_READS:]] == [[1], [2, 9, 1]]


def test_first_lookups_of_a_process_are_merged(server: RunningServer, wire: Wire) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCRIPT)

    async def main() -> None:
        async with aio.connect(server.url, autocommit=True, **as_process(1)) as connection:
            await asyncio.gather(*(connection.execute(BY_ID, [1]) for _ in range(100)))

    asyncio.run(main())
    assert 0 < sum(b"item" in (request.body or b"") for request in wire.requests) < 30
