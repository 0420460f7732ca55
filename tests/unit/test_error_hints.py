"""Errors suggest the correct usage, and warnings point to the caller's line."""

import asyncio
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import ArgumentError
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
import pyrqlite.aio
from pyrqlite._cli import main
from pyrqlite.options import make_options


def test_options_of_connections() -> None:
    connect: Any = pyrqlite.connect
    with pytest.raises(TypeError, match="Did you mean 'user'"):
        connect(username="ann")
    with pytest.raises(pyrqlite.InterfaceError, match="Did you mean 'timeout'"):
        connect("http://a/?timout=1")
    with pytest.raises(pyrqlite.InterfaceError, match="pass it as a keyword"):
        connect("http://a/?port=1")
    with pytest.raises(ArgumentError, match="Did you mean 'level'"):
        create_engine("rqlite://a/?levle=none")


@pytest.mark.parametrize(
    ("name", "words"),
    [("levle", "Did you mean 'level'"), ("deadline", "pass it to connect"), ("x", "'x'. The op")],
)
def test_options_of_statements(name: str, words: str) -> None:
    options: Any = {name: 1}
    with closing(pyrqlite.connect("http://127.0.0.1:1")) as connection:
        with pytest.raises(TypeError, match=words):
            connection.cursor(**options)
        with pytest.raises(TypeError, match=words):
            connection.execute("SELECT 1", **options)
        with pytest.raises(TypeError, match=words):
            connection.executemany("DELETE FROM t", [()], **options)


@pytest.mark.parametrize("nodes", ["a:1,b:2", "a:1, b:2", "[a:1,b:2]"])
def test_lists_of_nodes(nodes: str) -> None:
    for options in (make_options(host=nodes), make_options(f"http://ann@{nodes}/?level=none")):
        assert [node.netloc for node in options.nodes()] == ["a:1", "b:2"]


def test_brackets_of_addresses_stay() -> None:
    assert [node.host for node in make_options(host="[::1],[::2]").nodes()] == ["::1", "::2"]


@pytest.mark.parametrize(
    "given",
    [
        {"target": "http://a:1,http://b:2"},
        {"target": "http://a:1/,http://b:2/"},
        {"target": "http://ann:x@a:1,http://ann:x@b:2"},
        {"target": "http://a:1;b:2"},
        {"target": "a:1,b:2"},
        {"target": "file:a:1,b:2"},  # from Django's NAME
        {"target": ["http://a:1", "http://b:2"]},
        {"host": ["a:1", "b:2"]},
        {"host": "a:1 b:2"},
        {"host": "http://a:1,http://b:2"},
    ],
    ids=str,
)
def test_other_lists(given: dict[str, Any]) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="host1:4001,host2:4001"):
        make_options(**given)


@pytest.mark.parametrize(
    "command", ["nodes http://a:1 http://b:2", "run --database app.db=a:1;b:2 -- true"]
)
def test_other_lists_in_commands(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(command.split())
    assert "host1:4001,host2:4001" in capsys.readouterr().err


@pytest.mark.parametrize("autocommit", [True, False])
def test_placeholders_of_other_drivers(autocommit: bool) -> None:
    mistakes: list[tuple[str, Any, str]] = [
        ("SELECT * FROM star WHERE id = %s", (1,), "instead of %s"),
        ("SELECT * FROM star WHERE id = %(id)s", {"id": 1}, ":name instead"),
        ("INSERT INTO star VALUES (%s, %s)", (1, 2), "instead of %s"),
        ("INSERT INTO star VALUES (%(id)s, 2)", {"id": 1}, ":name instead"),
        ("SELECT * FROM star WHERE id IN (?)", ([1, 2],), "json_each"),
        ("SELECT * FROM star WHERE id IN (?)", [1, 2], "json_each"),
        ("DELETE FROM star WHERE id IN :ids", {"ids": (1, 2)}, "json_each"),
        ("SELECT strftime('%s', ?)", (1, 2), "2 supplied.$"),
    ]
    with closing(pyrqlite.connect(":memory:", autocommit=autocommit)) as connection, connection:
        connection.execute("CREATE TABLE star (id INTEGER PRIMARY KEY, s)")
        connection.execute("INSERT INTO star VALUES (7, 4)")
        for sql, parameters, advice in mistakes:
            with pytest.raises(pyrqlite.ProgrammingError, match=advice):
                connection.execute(sql, parameters)
        assert connection.execute("SELECT id %s FROM star").fetchall() == [(3,)]


def test_engine_in_place_of_a_connection() -> None:
    engine: Any = create_engine("rqlite://a")
    with pytest.raises(TypeError, match=r"sqlalchemy_rqlite\.run_transaction"):
        pyrqlite.run_transaction(engine, print)


def test_run_transaction_accepts_a_pooled_connection() -> None:
    engine = create_engine("rqlite:///:memory:")
    pooled: Any = engine.raw_connection()
    pooled.rollback()
    assert pyrqlite.run_transaction(pooled, lambda connection: connection.in_transaction)
    pooled.close()
    engine.dispose()


def test_run_transaction_of_the_other_interface() -> None:
    async def work(connection: object) -> None:
        pass

    async def main() -> None:
        blocking: Any = pyrqlite.connect(":memory:")
        awaited: Any = await pyrqlite.aio.connect(":memory:")
        with pytest.raises(TypeError, match=r"await pyrqlite\.aio\.run_transaction"):
            pyrqlite.run_transaction(awaited, print)
        with pytest.raises(TypeError, match=r"write pyrqlite\.run_transaction"):
            await pyrqlite.aio.run_transaction(blocking, work)
        blocking.close()
        await awaited.close()

    asyncio.run(main())


def test_warning_points_at_the_awaiting_line() -> None:
    async def main() -> None:
        engine = create_async_engine("rqlite+aiopyrqlite:///:memory:")
        async with engine.begin() as connection:
            await connection.exec_driver_sql("CREATE TABLE job (id INTEGER PRIMARY KEY, kind)")
        async with engine.begin() as connection:
            await connection.exec_driver_sql("SELECT DISTINCT kind FROM job FOR UPDATE SKIP LOCKED")
        await engine.dispose()

    with pytest.warns(pyrqlite.PerformanceWarning) as caught:
        asyncio.run(main())
    assert caught[0].filename == __file__
