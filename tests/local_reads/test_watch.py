"""Queries that stay alive, with the file of a real node and over HTTP."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, ProgrammingError, aio
from pyrqlite._watch import WatchedQuery, _poller_of
from tests.support.rqlited import RqlitedNode
from tests.support.servers import NodeFactory
from tests.support.worlds import one_world
from tests.transactions.clients import Connect, counting

world = one_world
QUERY = "SELECT id, name FROM t WHERE id < ? ORDER BY id"


@pytest.fixture(params=["file", "http"])
def connection(request: pytest.FixtureRequest, connect: Connect, path: str) -> Connection:
    """A connection that reads the node's file, then one that does not."""
    return connect(local=path if request.param == "file" else None)


def test_rows_now_and_after_each_change(connection: Connection, connect: Connect) -> None:
    other = connect()
    watch = connection.watch(QUERY, (10,))
    assert next(watch) == []
    other.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    assert next(watch) == [(1, "a")]
    # These change nothing that the query shows.
    other.execute("INSERT INTO line VALUES (1, 1, 1)")
    other.execute("INSERT INTO t (id, name) VALUES (11, 'a')")
    other.execute("UPDATE t SET name = 'a'")
    other.execute("DELETE FROM t WHERE id = 1")
    assert next(watch) == []
    watch.close()


@pytest.mark.parametrize(
    ("sql", "change"),
    [
        ("SELECT name FROM t WHERE id = 1", "UPDATE t SET name = 'b' WHERE id = 1"),
        ("SELECT n FROM line WHERE t = 1", "UPDATE line SET n = 7 WHERE id = 1"),
        ("SELECT count(*) FROM line", "DELETE FROM line"),
        ("SELECT * FROM t WHERE id = 1", "ALTER TABLE t ADD COLUMN more DEFAULT 5"),
        ("SELECT size FROM t", "UPDATE t SET size = 0.5"),
    ],
)
def test_each_kind_of_query(
    connection: Connection, connect: Connect, sql: str, change: str
) -> None:
    other = connect()
    other.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    other.execute("INSERT INTO line VALUES (1, 1, 1)")
    watch = connection.watch(sql)
    before = next(watch)
    other.execute(change)
    assert next(watch) == other.execute(sql).fetchall() != before
    watch.close()


def test_it_runs_beside_a_transaction(connect: Connect, path: str) -> None:
    connection = connect(local=path, autocommit=False)
    connection.row_factory = pyrqlite.Row
    watch = connection.watch("SELECT count(*) AS n FROM t")
    assert [row["n"] for row in next(watch)] == [0]
    connection.execute("INSERT INTO t (id) VALUES (1)")
    assert connection.in_transaction
    connection.commit()
    assert [row["n"] for row in next(watch)] == [1]
    watch.close()


def test_only_queries(connect: Connect) -> None:
    with pytest.raises(ProgrammingError, match="only a query"):
        next(connect().watch("DELETE FROM t"))


def test_the_thread_ends_with_the_last_watch(connection: Connection) -> None:
    poller = _poller_of(connection.session.database)
    one, other = connection.watch("SELECT 1"), connection.watch("SELECT 2")
    assert (next(one), next(other)) == ([(1,)], [(2,)])
    thread = poller._thread
    assert thread is not None
    one.close()
    assert poller._thread is thread
    other.close()
    thread.join(30)
    assert poller._thread is None
    again = connection.watch("SELECT 3")
    assert next(again) == [(3,)]
    again.close()


def test_it_ends_with_the_connection(connection: Connection) -> None:
    watch = connection.watch("SELECT 1")
    assert next(watch) == [(1,)]
    waiting = ThreadPoolExecutor(1).submit(next, watch)
    connection.close()
    with pytest.raises(ProgrammingError, match="closed"):
        waiting.result(30)


def test_a_node_that_restarts(rqlited_factory: NodeFactory) -> None:
    node: RqlitedNode = rqlited_factory()
    path = node.status("store.sqlite3.path")
    connection = pyrqlite.connect(node.url, local=path, autocommit=True)
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    watch = connection.watch("SELECT id FROM t WHERE id > 0")
    assert next(watch) == []
    for number in (1, 2):
        node.kill()
        node.restart()
        node.wait_ready()
        connection.execute("INSERT INTO t VALUES (?)", (number,))
        assert next(watch) == [(one,) for one in range(1, number + 1)]
    watch.close()
    connection.close()


def test_asyncio(rqlited_node: RqlitedNode, connect: Connect, path: str) -> None:
    """Twenty watchers of one loop see all that happens."""

    async def follow(connection: aio.AsyncConnection, seen: list[Any]) -> None:
        async for rows in connection.watch("SELECT id FROM t"):
            seen.append(rows)
            if len(rows) == 3:
                return

    async def main() -> list[list[Any]]:
        lists: list[list[Any]] = [[] for _ in range(20)]
        async with aio.connect(rqlited_node.url, local=path, autocommit=True) as connection:
            tasks = [asyncio.create_task(follow(connection, seen)) for seen in lists]
            for number in range(3):
                while not all(len(seen) > number for seen in lists):
                    await asyncio.sleep(0.001)
                await connection.execute("INSERT INTO t (id) VALUES (?)", (number,))
            await asyncio.gather(*tasks)
        return lists

    expected = [[(number,) for number in range(count)] for count in range(4)]
    assert asyncio.run(main()) == [expected] * 20


def test_nobody_asks_for_a_closed_connection(connect: Connect) -> None:
    connection = connect()
    session, watch = connection.session, connection.watch("SELECT 1")
    next(watch)
    connection.close()
    assert _poller_of(session.database).watches_of(session) == []


def test_times_that_go_back(connect: Connect) -> None:
    """They do if another program loads a backup. Only then, or after DDL, the schema is loaded again."""
    connection = connect()
    connection.execute(QUERY, (1,))
    cache, is_fresh = connection.session.database.schema_cache, list[bool]()
    watch = WatchedQuery(
        connection.session, connection.defaults, lambda: is_fresh.append(cache.is_fresh())
    )
    watch.names = frozenset({"*", "t*"})
    for everything, table in [(5, 9), (5, 9), (5, 8), (4, 8)]:
        watch.record("node", {"*": everything, "t*": table})
    assert is_fresh == [True, True, False]


def test_a_leader_that_lacks_the_change_is_asked_again(connect: Connect) -> None:
    connection = connect()
    connection.session.database.clock.record(2**60)
    sent = counting(connection)
    next(connection.watch(QUERY, (1,)))
    assert any("level=linearizable" in request.target for request in sent.requests)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_it_goes_on_after_a_fork(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyrqlite._watch._ask_node", lambda *_: None)
    connection = connect()
    watch = connection.watch("SELECT id FROM t")
    assert next(watch) == []
    connection.execute("INSERT INTO t (id) VALUES (1)")
    child = os.fork()
    if not child:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(15)
            os._exit(next(watch) != [(1,)])
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    watch.close()


def test_a_node_that_hangs_does_not_delay_the_file(
    connect: Connect, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, answered, changed = threading.Event(), threading.Event(), threading.Event()

    def hang(*_: object) -> None:
        asked.set()
        answered.wait()

    monkeypatch.setattr("pyrqlite._watch._ask_node", hang)
    connection = connect(local=path)
    watch = WatchedQuery(connection.session, connection.defaults, changed.set)
    connection.run(watch.read(QUERY, (9,)))
    try:
        assert asked.wait(15)
        changed.clear()
        connection.execute("INSERT INTO t (id) VALUES (1)")
        assert changed.wait(15)
    finally:
        answered.set()
        watch.end()
