"""The change feed's iterators, command-line interface and example application."""

import asyncio
import json
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest

import pyrqlite
from pyrqlite import AccessDeniedError, Connection, ProgrammingError, aio
from pyrqlite._cli import main
from pyrqlite._feed import change_stream as feed_module
from rqlite_embedded import EmbeddedServer, Options
from tests import ROOT
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import execute_over_http
from tests.support.rqlited import User, write_users

TABLE = "CREATE TABLE Article (id INTEGER PRIMARY KEY, title, body, size AS (length(body)))"
ROW = "INSERT INTO article VALUES (1, 'a', 'bc')"


def test_change_attributes(url: str) -> None:
    execute_over_http(url, TABLE, ROW)
    with closing(pyrqlite.connect(url, autocommit=False)) as connection:
        feed = connection.changes(tables=["article"])
        reset, change = next(feed), next(feed)
        assert (reset.table, reset.key, reset.row, reset.is_reset) == ("Article", (), None, True)
        assert (change.table, change.key, change.is_reset) == ("Article", (1,), False)
        assert change.row is not None
        assert dict(change.row.items()) == {"id": 1, "title": "a", "body": "bc", "size": 2}
        assert not connection.in_transaction
        connection.execute("INSERT INTO article (id) VALUES (2)")
        execute_over_http(url, "DELETE FROM article")
        gone = next(feed)
        assert (gone.key, gone.row, gone.is_reset) == ((1,), None, False)
        connection.rollback()


@pytest.mark.parametrize("ending", ["write", "feed", "connection"])
def test_iterator_blocks_until_change_or_close(
    url: str, connection: Connection, ending: str
) -> None:
    execute_over_http(url, TABLE)
    feed, has_asked = connection.changes(tables=["article"]), Event()
    next(feed)
    count_requests(connection).before = lambda _: has_asked.set()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(lambda: next(feed, None))
        for _ in range(3):
            assert has_asked.wait(60)
            has_asked.clear()
        assert not waiting.done()
        if ending == "write":
            execute_over_http(url, ROW)
            assert getattr(waiting.result(60), "key", None) == (1,)
        elif ending == "feed":
            feed.close()
            assert waiting.result(60) is None
        else:
            connection.close()
            assert isinstance(waiting.exception(60), pyrqlite.Error)


@pytest.mark.parametrize("is_in_process", [False, True])
def test_asyncio(url: str, is_in_process: bool) -> None:
    async def follow() -> list[object]:
        async with aio.connect(":memory:" if is_in_process else url, autocommit=True) as connection:
            await connection.execute(TABLE)
            async with connection.changes(tables=["article"]) as feed:
                assert (await anext(feed)).is_reset
                cancelled = asyncio.ensure_future(anext(feed))
                await asyncio.sleep(0)
                cancelled.cancel()
                await asyncio.wait([cancelled])
                change, _ = await asyncio.gather(anext(feed), connection.execute(ROW))
            return [change.key, *[received async for received in feed]]

    assert asyncio.run(follow()) == [(1,)]


def test_start_at_now_and_poll(url: str, connection: Connection) -> None:
    execute_over_http(url, TABLE, ROW)
    feed = connection.changes(after="now", tables=["article"])
    execute_over_http(url, "INSERT INTO article (id) VALUES (2)")
    assert getattr(feed.poll(0), "key", None) == (2,)
    assert (feed.poll(0.001), feed.closed) == (None, False)
    execute_over_http(url, "INSERT INTO article (id) VALUES (3)")
    resumed = connection.changes(after=feed.position, tables=["article"], follow=False)
    assert [change.key for change in resumed] == [(3,)]
    assert (resumed.poll(None), resumed.closed) == (None, True)
    with pytest.raises(ProgrammingError, match="0 or more seconds"):
        feed.poll(-1)


def test_start_at_now_and_poll_with_asyncio(url: str) -> None:
    async def follow() -> list[object]:
        async with (
            aio.connect(url, autocommit=True) as connection,
            connection.changes(after="now", tables=["article"]) as feed,
        ):
            await connection.execute("INSERT INTO article (id) VALUES (2)")
            return [getattr(await feed.poll(0), "key", None) for _ in range(2)]

    execute_over_http(url, TABLE, ROW)
    assert asyncio.run(follow()) == [(2,), None]


def test_cli_prints_position(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    execute_over_http(url, TABLE, ROW)
    assert main(["changes", url, "article", "--after", "now"]) == 0
    position = json.loads(capsys.readouterr().out)["position"]
    execute_over_http(url, "DELETE FROM article")
    assert main(["changes", url, "article", "--after", position, "--heartbeat", "9"]) == 0
    change, last = map(json.loads, capsys.readouterr().out.splitlines())
    assert (change["key"], list(last)) == ([1], ["position"])


@pytest.mark.slow
def test_cli_heartbeat(url: str) -> None:
    execute_over_http(url, TABLE, ROW)
    command = [sys.executable, "-m", "pyrqlite", "changes", url, "article", "-f", "--after=now"]
    with subprocess.Popen([*command, "--heartbeat=0.01"], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            assert [list(json.loads(process.stdout.readline())) for _ in range(2)] == [
                ["position"]
            ] * 2
        finally:
            process.kill()


def test_invalid_tables_raise(connection: Connection) -> None:
    with pytest.raises(ProgrammingError, match="no table is tracked"):
        next(connection.changes())
    with pytest.raises(ProgrammingError, match="no such table: nope"):
        next(connection.changes(tables=["nope"]))
    with pytest.raises(ProgrammingError, match="is empty"):
        connection.changes(tables=[])


def test_permissions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_module, "_RENEWAL_DELAYS", (0,))
    users = [User(name, "secret", (name,)) for name in ("all", "query", "execute")]
    with EmbeddedServer(None, Options(auth=str(write_users(users, tmp_path)))) as server:

        def read(user: str) -> int:
            with closing(pyrqlite.connect(server.url, user=user, password="secret")) as connection:
                return len(list(connection.changes(tables=["article"], follow=False)))

        owner = pyrqlite.connect(server.url, user="all", password="secret", autocommit=True)
        with closing(owner):
            owner.executescript(f"{TABLE}; {ROW}")
        with pytest.raises(AccessDeniedError, match="lacks the query permission"):
            read("execute")
        with pytest.raises(AccessDeniedError, match="lacks the execute permission"):
            read("query")
        assert read("all") == read("query") == 2


def test_cli_prints_changes_as_json(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    execute_over_http(url, TABLE, "INSERT INTO article VALUES (1, 9e999, x'ff')")
    assert main(["track", url]) == main(["changes", url]) == 0
    lines = capsys.readouterr().out.splitlines()
    reset, change = (json.loads(line, parse_constant=pytest.fail) for line in lines)
    row = {"id": 1, "title": float("inf"), "body": {"base64": "/w=="}, "size": 1}
    position = change.pop("position")
    assert reset["is_reset"]
    assert change == {"table": "Article", "key": [1], "row": row, "is_reset": False}
    execute_over_http(url, "DELETE FROM article")
    assert main(["changes", url, "article", "--after", position]) == 0
    assert json.loads(capsys.readouterr().out)["row"] is None


@pytest.mark.slow
def test_cli_follow(url: str) -> None:
    execute_over_http(url, TABLE)
    command = [sys.executable, "-m", "pyrqlite", "changes", url, "article", "--follow"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            assert json.loads(process.stdout.readline())["is_reset"]
            execute_over_http(url, ROW)
            assert json.loads(process.stdout.readline())["key"] == [1]
        finally:
            process.kill()


@pytest.mark.slow
def test_example_resumes_after_being_killed(
    url: str, connection: Connection, tmp_path: Path
) -> None:
    execute_over_http(
        url, TABLE, *(f"INSERT INTO article VALUES ({n}, 'a', 'b')" for n in range(3000))
    )
    example = ROOT / "examples" / "search_index.py"
    command = [sys.executable, str(example), url, str(tmp_path / "index")]
    printed: list[str] = []
    for number in range(4):
        # This key sorts first, so it arrives after the initial snapshot and the other changes.
        last = f"{-1 if number == 3 else ''}"
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            if last:
                execute_over_http(url, "INSERT INTO article VALUES (-1, 'the', 'end')")
            for count, line in enumerate(process.stdout):
                printed.append(line.strip())
                if printed[-1] == last or (count == 20 and not last):
                    break
            process.kill()
        if not last:
            execute_over_http(url, f"UPDATE article SET title = {number} WHERE id % 5 = {number}")
            execute_over_http(url, f"DELETE FROM article WHERE id % 7 = {number}")
    with closing(sqlite3.connect(tmp_path / "index")) as index:
        found = index.execute("SELECT rowid, * FROM search ORDER BY 1").fetchall()
    assert found == query(connection, "SELECT id, title, body FROM article ORDER BY 1")
    assert printed.count("reset") == 1
