"""The Harlequin adapter, tested without the user interface."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from tests.support.proxy import SECONDS, Proxy
from tests.support.servers import RunningServer

pytest.importorskip("harlequin", reason="harlequin is not installed")
from harlequin.exception import HarlequinConnectionError, HarlequinQueryError

from pyrqlite.contrib.harlequin import RqliteAdapter


def test_session(server: RunningServer) -> None:
    connection = RqliteAdapter([server.url]).connect()
    try:
        assert (
            connection.execute('CREATE TABLE "my star" (id INTEGER PRIMARY KEY, name TEXT, x)')
            is None
        )
        connection.execute('CREATE VIEW bright AS SELECT name FROM "my star"')
        empty = connection.execute('SELECT * FROM "my star"')
        assert empty is not None
        assert empty.fetchall().column_names == ["id", "name", "x"]
        connection.execute("INSERT INTO \"my star\" VALUES (1, 'Vega', 2.5), (2, 'Rigel', NULL)")
        cursor = connection.execute('SELECT * FROM "my star"')
        assert cursor is not None
        assert cursor.columns() == [("id", "##"), ("name", "s"), ("x", "#.#")]
        assert cursor.set_limit(1).fetchall() == [(1, "Vega", 2.5)]
        tables = connection.get_catalog().items
        assert [(item.label, item.type_label) for item in tables] == [
            ("bright", "v"),
            ("my star", "t"),
        ]
        assert [(item.label, item.type_label) for item in tables[1].children] == [
            ("id", "##"),
            ("name", "s"),
            ("x", ""),
        ]
        assert "upper" in {completion.label for completion in connection.get_completions()}
        with pytest.raises(HarlequinQueryError, match="no such table"):
            connection.execute("SELECT * FROM missing")
    finally:
        connection.close()


def test_transactions(server: RunningServer) -> None:
    connection = RqliteAdapter([server.url]).connect()
    try:
        connection.execute("CREATE TABLE t (a)")
        assert connection.transaction_mode.label.startswith("Auto @ ")
        manual = connection.toggle_transaction_mode()
        assert manual.commit is not None
        assert manual.rollback is not None
        connection.execute("INSERT INTO t VALUES (1)")
        manual.rollback()
        connection.execute("INSERT INTO t VALUES (2)")
        manual.commit()
        assert connection.toggle_transaction_mode().commit is None
        cursor = connection.execute("SELECT a FROM t")
        assert cursor is not None
        assert cursor.fetchall() == [(2,)]
    finally:
        connection.close()


def test_cancel(server: RunningServer) -> None:
    with (
        Proxy(server.url) as proxy,
        closing(RqliteAdapter([proxy.url]).connect()) as connection,
        ThreadPoolExecutor(1) as pool,
    ):
        arrived = proxy.stall_read("stalled")
        running = pool.submit(connection.execute, "SELECT 'stalled'")
        assert arrived.wait(SECONDS)
        while not wait([running], 0.05).done:
            connection.cancel()

    with pytest.raises(HarlequinQueryError, match="cancelled"):
        running.result()


def test_read_only(server: RunningServer) -> None:
    connection = RqliteAdapter([server.url], read_only=True).connect()
    connection.execute("PRAGMA query_only = OFF")
    with pytest.raises(HarlequinQueryError, match="readonly"):
        connection.execute("CREATE TABLE t (a)")
    connection.close()


def test_no_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RQLITE_URL", "http://127.0.0.1:1/?deadline=0.1")
    with pytest.raises(HarlequinConnectionError, match="could be reached"):
        RqliteAdapter([]).connect()


def test_catalog_with_a_broken_view_and_a_generated_column(server: RunningServer) -> None:
    for url in (server.url, ":memory:"):
        with closing(RqliteAdapter([url]).connect()) as connection:
            connection.execute("CREATE TABLE t (a, b AS (a + 1))")
            connection.execute("CREATE VIEW v AS SELECT * FROM missing")
            items = connection.get_catalog().items
        found = {item.label: [column.label for column in item.children] for item in items}
        assert found == {"t": ["a", "b"], "v": []}


def test_cancel_after_the_catalog_was_read(
    monkeypatch: pytest.MonkeyPatch, server: RunningServer
) -> None:
    with closing(RqliteAdapter([server.url]).connect()) as connection:

        async def execute(query: str) -> None:
            await asyncio.to_thread(connection.get_catalog)
            connection.cancel()

        monkeypatch.setattr(connection._connection, "execute", execute)
        with pytest.raises(HarlequinQueryError, match="cancelled"):
            connection.execute("SELECT 1")


def test_new_leader_is_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(RqliteAdapter([":memory:"]).connect()) as connection:
        monkeypatch.setattr(connection, "_leader_address", lambda: "http://new:4001")
        assert connection.toggle_transaction_mode().label == "Manual @ http://new:4001"
