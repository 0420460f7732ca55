"""Opening, sharing, using and closing connections in event loops."""

import asyncio
import gc
import inspect
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import requests

import pyrqlite
from pyrqlite import InterfaceError, OperationalError, ProgrammingError, Row, aio
from pyrqlite._transport.embedded import EmbeddedTransport
from pyrqlite.aio import AsyncConnection, AsyncCursor
from tests.support.rqlited import wait_until
from tests.support.socket_server import SECONDS, VERSION, SocketServer, no_response, respond

Main = Callable[[], Coroutine[Any, Any, None]]


def run_by_uvloop(main: Coroutine[Any, Any, None]) -> None:
    loop = pytest.importorskip("uvloop").new_event_loop()  # not available on Windows
    try:
        loop.run_until_complete(main)
    finally:
        loop.close()


async def count(connection: AsyncConnection) -> int:
    return (await (await connection.execute("SELECT count(*) FROM t")).fetchone())[0]


@pytest.mark.main
class TestOpening:
    def test_awaited_connection_stays_open_after_block(self, url: str) -> None:
        async def main() -> None:
            connection = await aio.connect(url)
            async with connection as entered:
                assert entered is connection
                await connection.execute("INSERT INTO t VALUES (2, 2)")
            assert not connection.closed
            assert await count(connection) == 2
            await connection.close()
            await connection.close()
            assert connection.closed

        asyncio.run(main())

    def test_async_with_connect_closes_connection(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                await connection.execute("INSERT INTO t VALUES (2, 2)")
            assert connection.closed
            with pytest.raises(ZeroDivisionError):
                await fail()
            async with aio.connect(url) as connection:
                assert await count(connection) == 2

        async def fail() -> None:
            async with aio.connect(url) as connection:
                await connection.execute("INSERT INTO t VALUES (3, 3)")
                raise ZeroDivisionError

        asyncio.run(main())

    def test_missing_await_raises_helpful_error(self, url: str) -> None:
        with pytest.raises(AttributeError, match="await connect"):
            aio.connect(url).execute("SELECT 1")  # type: ignore[attr-defined]

    def test_connect_context_is_reusable_but_not_reentrant(self, url: str) -> None:
        async def main() -> None:
            connecting = aio.connect(url)
            async with connecting as connection:
                with pytest.raises(ProgrammingError, match="already open"):
                    await connecting.__aenter__()
            async with connecting as again:
                assert (connection.closed, again.closed) == (True, False)

        asyncio.run(main())

    def test_connection_requires_running_loop(self) -> None:
        with pytest.raises(RuntimeError):
            AsyncConnection(pyrqlite.options.Options())

    def test_requests_session_is_rejected(self) -> None:
        async def main() -> None:
            with pytest.raises(InterfaceError, match=r"requests\.Session"):
                await aio.connect("http://h", session=requests.Session())

        asyncio.run(main())

    def test_signature_matches_sync_connect(self) -> None:
        ours, theirs = inspect.signature(aio.connect), inspect.signature(pyrqlite.connect)
        assert ours.parameters == theirs.parameters
        with pytest.raises(InterfaceError):
            aio.connect(timeout=-1)


@pytest.mark.main
class TestUse:
    def test_cursors(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url, autocommit=True) as connection:
                connection.row_factory = Row
                cursor = connection.cursor(level="strong")
                assert isinstance(cursor, AsyncCursor)
                assert cursor.connection is connection
                assert await cursor.execute("SELECT id, n FROM t") is cursor
                assert (await cursor.fetchone())["id"] == 1
                assert [row async for row in await connection.execute("VALUES (1), (2)")] == [
                    (1,),
                    (2,),
                ]
                assert list(await connection.execute("VALUES (1), (2)")) == [(1,), (2,)]
                async with connection.cursor() as cursor:
                    await cursor.executemany("INSERT INTO t VALUES (?, 0)", [(5,), (6,)])
                    assert cursor.rowcount == 2
                with pytest.raises(ProgrammingError):
                    await cursor.execute("SELECT 1")
                await connection.ping()

        asyncio.run(main())

    def test_cursor_methods_are_awaited(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                cursor = await connection.execute("VALUES (1), (2), (3), (4)")
                assert await cursor.fetchone() == (1,)
                assert await cursor.fetchmany(2) == [(2,), (3,)]
                await cursor.scroll(-1)
                assert await cursor.fetchall() == [(3,), (4,)]
                assert await cursor.fetchone() is None
                await cursor.close()
                with pytest.raises(ProgrammingError, match="closed cursor"):
                    await cursor.fetchall()

        asyncio.run(main())

    def test_execute_is_a_context_manager(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                async with connection.executescript("DELETE FROM t") as script:
                    assert script.description is None
                async with connection.executemany(
                    "INSERT INTO t VALUES (?, 0)", [[5], [6]]
                ) as many:
                    assert many.rowcount == 2
                async with connection.execute("SELECT id FROM t") as query:
                    assert await query.fetchone() == (5,)
                for cursor in (script, many, query):
                    with pytest.raises(ProgrammingError, match="closed cursor"):
                        await cursor.fetchone()

        asyncio.run(main())

    def test_cursor_can_be_awaited(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                cursor = await connection.cursor()
                await cursor.execute("SELECT 1")
                assert await cursor.fetchall() == [(1,)]

        asyncio.run(main())

    def test_execute_is_a_coroutine(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                pending = connection.execute("SELECT 1")
                assert inspect.getcoroutinestate(pending) == inspect.CORO_CREATED
                with pytest.raises(AttributeError, match="cursor = await connection"):
                    pending.fetchall()  # type: ignore[attr-defined]
                cursor = await asyncio.create_task(pending)
                assert await cursor.fetchall() == [(1,)]

        asyncio.run(main())

    def test_names_match_the_sync_api(self) -> None:
        for ours, theirs in (
            (AsyncConnection, pyrqlite.Connection),
            (AsyncCursor, pyrqlite.Cursor),
        ):
            public = {name for name in dir(theirs) if not name.startswith("_")}
            assert public <= set(dir(ours))
        for name in ("execute", "executemany", "executescript"):
            method = getattr(AsyncCursor, name)
            assert f"`pyrqlite.Cursor.{name}`" in method.__doc__
            assert (method.__name__, inspect.iscoroutinefunction(method)) == (name, True)

    def test_custom_cursor_class(self, url: str) -> None:
        class Own(AsyncCursor):
            """An application-defined cursor class."""

        async def main() -> None:
            async with aio.connect(url) as connection:
                made = connection.cursor(Own)
                assert type(await made.execute("SELECT 1")) is Own

        asyncio.run(main())

    def test_concurrent_use_of_transaction_is_rejected(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                first, second = await asyncio.gather(
                    connection.execute("SELECT 1"), connection.commit(), return_exceptions=True
                )
                assert isinstance(first, AsyncCursor)
                assert isinstance(second, ProgrammingError)
                assert "another task is using" in str(second)
                assert await first.fetchall() == [(1,)]
                assert await count(connection) == 1

        asyncio.run(main())

    def test_autocommit_setter_raises_if_it_would_have_to_commit(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                connection.autocommit = True
                await connection.execute("INSERT INTO t VALUES (2, 2)")
                connection.autocommit = False
                await connection.execute("INSERT INTO t VALUES (3, 3)")
                with pytest.raises(ProgrammingError, match="set_autocommit"):
                    connection.autocommit = True
                await connection.set_autocommit(True)
                assert (connection.autocommit, connection.in_transaction) == (True, False)
                connection.autocommit = True
                assert await count(connection) == 3

        asyncio.run(main())

    def test_run_transaction(self, url: str) -> None:
        tries: list[int] = []

        async def add(connection: AsyncConnection) -> int:
            (n,) = await (await connection.execute("SELECT n FROM t WHERE id = 1")).fetchone()
            await asyncio.sleep(0)
            await connection.execute("UPDATE t SET n = ? WHERE id = 1", (n + 1,))
            tries.append(n)
            return int(n) + 1

        async def client() -> int:
            async with aio.connect(url) as connection:
                return await aio.run_transaction(connection, add)

        async def main() -> None:
            assert sorted(await asyncio.gather(*[client() for _ in range(8)])) == list(range(1, 9))

        asyncio.run(main())
        assert len(tries) > 8, "there were no conflicts"


class TestLoops:
    def test_sequential_loops(self, url: str) -> None:
        async def main() -> int:
            async with aio.connect(url, autocommit=True) as connection:
                return await count(connection)

        assert [asyncio.run(main()) for _ in range(3)] == [1, 1, 1]

    def test_concurrent_loops_in_threads(self, url: str) -> None:
        found: list[int] = []

        async def main() -> None:
            async with aio.connect(url, autocommit=True) as connection:
                found.extend([await count(connection) for _ in range(20)])

        threads = [threading.Thread(target=lambda: asyncio.run(main())) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert found == [1] * 80

    def test_connection_works_in_several_loops(self, url: str) -> None:
        loop = asyncio.new_event_loop()

        async def connect() -> AsyncConnection:
            return await aio.connect(url, autocommit=True)

        async def elsewhere() -> None:
            assert await count(connection) == 1

        connection = loop.run_until_complete(connect())
        asyncio.run(elsewhere())
        assert loop.run_until_complete(count(connection)) == 1
        asyncio.run(connection.close())
        loop.close()

    @pytest.mark.filterwarnings("ignore::ResourceWarning")
    def test_closing_a_loop_leaves_the_running_loop_intact(self, url: str) -> None:
        """The garbage collector closes an abandoned loop at any time."""

        async def read() -> None:
            async with aio.connect(url, autocommit=True) as connection:
                assert await count(connection) == 1

        async def close_and_read() -> None:
            abandoned.close()
            await read()

        abandoned = asyncio.new_event_loop()
        abandoned.run_until_complete(read())
        asyncio.run(close_and_read())
        gc.collect()

    def test_uvloop(self, url: str) -> None:
        async def client(number: int) -> None:
            async with aio.connect(url) as connection:
                await connection.execute("INSERT INTO t VALUES (?, 0)", (number,))
                with pytest.raises(asyncio.TimeoutError):
                    await forever(connection)
                assert not connection.in_transaction
                await connection.execute("INSERT INTO t VALUES (?, 0)", (number,))

        async def forever(connection: AsyncConnection) -> None:
            async with asyncio.timeout(None) as timeout, connection:
                timeout.reschedule(0)
                while True:
                    await connection.execute("SELECT n FROM t")

        async def main() -> None:
            await asyncio.gather(*[client(number) for number in range(2, 12)])
            async with aio.connect(url) as connection:
                assert await count(connection) == 11

        run_by_uvloop(main())

    def test_loop_closes_with_connections_open(self, url: str) -> None:
        async def forget() -> AsyncConnection:
            connection = await aio.connect(url, autocommit=True)
            await count(connection)
            return connection

        async def main() -> int:
            async with aio.connect(url, autocommit=True) as connection:
                return await count(connection)

        forgotten = [asyncio.run(forget()) for _ in range(3)]
        assert asyncio.run(main()) == 1
        del forgotten
        gc.collect()
        assert asyncio.run(main()) == 1


# For scripted servers: each write takes a single request and is never resent.
ONE_REQUEST = "exactly_once=false"


def know_versions(connection: AsyncConnection) -> None:
    """Skip the node listing before the first write, which a scripted server cannot serve."""
    capabilities = connection._session.database.capabilities
    capabilities.read_header("v10.2.7")
    capabilities.next_listing = float("inf")


@pytest.mark.main
class TestSharing:
    def test_connections_of_a_loop_share_their_sockets(self) -> None:
        served = respond(
            b'{"results":[{},{},{},{},{}]}', "200 OK", VERSION
        )  # four are for the driver's SQL

        async def main(url: str) -> None:
            for _ in range(3):
                await one(url)
            keep = await aio.connect(url)
            for _ in range(3):
                await one(url)
            await keep.close()

        async def one(url: str) -> None:
            async with aio.connect(url, autocommit=True) as connection:
                await connection.execute("REINDEX")

        with SocketServer(*[[served] * 20] * 8) as server:
            asyncio.run(main(f"http://127.0.0.1:{server.port}?{ONE_REQUEST}"))
            assert server.opened == 1

    def test_cluster_state_is_shared_with_sync_connections(self, url: str) -> None:
        async def main() -> None:
            async with aio.connect(url) as connection:
                assert connection._session.cluster is blocking._session.cluster

        with pyrqlite.connect(url) as blocking:
            asyncio.run(main())
            assert blocking.execute("SELECT count(*) FROM t").fetchone() == (1,)
        blocking.close()

    def test_both_io_modes_at_once(self, url: str) -> None:
        """Blocking and asyncio transactions detect each other's writes."""

        async def main() -> None:
            async with aio.connect(url) as connection:
                (n,) = await (await connection.execute("SELECT n FROM t")).fetchone()
                blocking.execute("UPDATE t SET n = 5")
                await connection.execute("UPDATE t SET n = ?", (n + 1,))
                with pytest.raises(pyrqlite.SerializationError):
                    await connection.commit()
                blocking.autocommit = False
                assert blocking.execute("SELECT n FROM t").fetchone() == (5,)
                await connection.execute("UPDATE t SET n = n + 1")
                await connection.commit()
                blocking.execute("UPDATE t SET n = 0")
                with pytest.raises(pyrqlite.SerializationError):
                    blocking.commit()

        blocking = pyrqlite.connect(url, autocommit=True)
        asyncio.run(main())
        blocking.close()


@pytest.mark.main
class TestInProcess:
    def test_memory(self) -> None:
        async def main() -> None:
            async with aio.connect(":memory:") as connection, aio.connect(":memory:") as other:
                await connection.execute("CREATE TABLE t (a)")
                assert await (
                    await other.execute("SELECT count(*) FROM sqlite_schema")
                ).fetchone() == (0,)

        asyncio.run(main())

    def test_one_file_for_both_io_modes(self, tmp_path: Path) -> None:
        async def main() -> None:
            async with aio.connect(target) as first, aio.connect(target) as second:
                await first.execute("INSERT INTO t VALUES (1)")
                await first.commit()
                assert await (await second.execute("SELECT * FROM t")).fetchall() == [(1,)]

        target = f"file:{tmp_path / 'data.db'}"
        with pyrqlite.connect(target) as blocking:
            blocking.execute("CREATE TABLE t (a)")
            blocking.commit()
            asyncio.run(main())
            assert blocking.execute("SELECT * FROM t").fetchall() == [(1,)]
        blocking.close()
        asyncio.run(_drop(target))

    def test_long_queries_do_not_stop_the_loop(self) -> None:
        arrived, released, send = (
            threading.Semaphore(0),
            threading.Semaphore(0),
            EmbeddedTransport.send,
        )

        def held(*arguments: Any) -> object:
            arrived.release()
            assert released.acquire(timeout=SECONDS), "the loop stands still"
            return send(*arguments)

        async def begin(connection: AsyncConnection) -> asyncio.Future[AsyncCursor]:
            query = asyncio.ensure_future(connection.execute("SELECT 1"))
            assert await asyncio.to_thread(arrived.acquire, timeout=SECONDS)
            return query

        async def main() -> None:
            async with aio.connect(":memory:", autocommit=True) as connection:
                await connection.execute("SELECT 1")  # later queries take one request
                with mock.patch.object(EmbeddedTransport, "send", held):
                    query = await begin(connection)
                    released.release()
                    assert await (await query).fetchone() == (1,)
                    given_up = await begin(connection)
                    given_up.cancel()
                    released.release()
                    await asyncio.wait([given_up])
                    assert given_up.cancelled()

        asyncio.run(main())


async def _drop(target: str) -> None:
    async with aio.connect(target) as connection:
        await connection.execute("DROP TABLE t")


class TestClosing:
    def test_closed_while_a_task_waits(self) -> None:
        async def main(url: str) -> None:
            connection = await aio.connect(url, autocommit=True)
            reading = asyncio.ensure_future(connection.execute("SELECT 1"))
            writing = await aio.connect(url, autocommit=True)
            know_versions(writing)
            write = asyncio.ensure_future(writing.execute("REINDEX"))
            await asyncio.to_thread(
                wait_until, lambda: len(server.received) == 2, what="both requests arrive"
            )
            await connection.close()
            await writing.close()
            done = await asyncio.gather(reading, write, return_exceptions=True)
            assert isinstance(done[0], OperationalError)
            assert isinstance(done[1], pyrqlite.OutcomeUnknownError)
            with pytest.raises(ProgrammingError, match="closed"):
                await connection.execute("SELECT 1")

        with SocketServer([no_response], [no_response]) as server:
            asyncio.run(main(f"http://127.0.0.1:{server.port}?{ONE_REQUEST}"))

    def test_socket_closed_while_loop_was_blocked_is_not_reused(self) -> None:
        """A pooled socket that the server has closed is not reused, even if the loop has not noticed."""

        async def main(url: str) -> None:
            async with aio.connect(url, autocommit=True) as connection:
                know_versions(connection)
                await connection.execute("REINDEX")
                server.wait_closed(0)  # blocks the loop
                await connection.execute("REINDEX")

        served = respond(
            b'{"results":[{},{},{},{},{}]}', "200 OK", VERSION
        )  # four are for the driver's SQL
        with SocketServer([served], [served]) as server:
            asyncio.run(main(f"http://127.0.0.1:{server.port}?{ONE_REQUEST}"))
        assert len(server.received) == 2


def test_removing_an_unknown_node_fails(url: str) -> None:
    async def main() -> None:
        async with aio.connect(url) as connection:
            with pytest.raises(ProgrammingError, match="'nobody'"):
                await connection.admin.remove_node("nobody")

    asyncio.run(main())
