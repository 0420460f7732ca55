"""Run the programs in examples/ and check their results."""

import http.client
import json
import socket
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Any, Literal

import pytest
import uvicorn
from sqlalchemy import create_engine
from starlette.applications import Starlette

import pyrqlite
from pyrqlite.local_cluster import LocalCluster
from tests.support.pages import load_example
from tests.support.servers import RunningServer


def test_load_csv(
    server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "towns.csv"
    file.write_text("name,people\nUlm,126000\nBonn,331000\n")
    assert load_example("load_csv").main(server.url, str(file), "towns") == 2
    assert capsys.readouterr().out == "2 rows loaded\nUlm, 126000\nBonn, 331000\n"


def test_load_csv_reads_what_excel_saves(server: RunningServer, tmp_path: Path) -> None:
    file = tmp_path / "towns.csv"
    text = "name,people\r\nKöln,1084000\r\n\r\n"
    file.write_bytes(text.encode("cp1252"))
    with pytest.raises(SystemExit, match="CSV UTF-8"):
        load_example("load_csv").main(server.url, str(file), "towns")

    file.write_bytes(text.encode("utf-8-sig"))
    load_example("load_csv").main(server.url, str(file), "towns")
    with pyrqlite.connect(server.url) as connection:
        assert connection.execute("SELECT name FROM towns").fetchall() == [("Köln",)]


def test_counter_service(server: RunningServer) -> None:
    service = load_example("counter_service").make_server(server.url, 0)
    thread = threading.Thread(target=service.serve_forever)
    thread.start()
    try:
        url = f"http://127.0.0.1:{service.server_address[1]}/tea"
        texts = [urllib.request.urlopen(url).read().decode() for _ in range(2)]
    finally:
        service.shutdown()
        thread.join()
        service.server_close()
    assert texts == ["/tea was asked for 1 times\n", "/tea was asked for 2 times\n"]
    connection = pyrqlite.connect(server.url, autocommit=True)
    assert connection.execute("SELECT * FROM hit").fetchall() == [("/tea", 2)]
    connection.close()


def test_transfer(server: RunningServer, capsys: pytest.CaptureFixture[str]) -> None:
    transfer = load_example("transfer")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE account (name TEXT PRIMARY KEY, balance INTEGER)")
        connection.execute("INSERT INTO account VALUES ('ann', 100), ('bob', 0), ('cy', 100)")
        givers = ["ann", "cy"] * 4
        with ThreadPoolExecutor(len(givers)) as pool:
            list(pool.map(lambda giver: transfer.main(server.url, giver, "bob", "20"), givers))
        with pytest.raises(transfer.TooLittle):
            transfer.main(server.url, "ann", "cy", "21")
        rows = connection.execute("SELECT * FROM account ORDER BY name").fetchall()
    assert rows == [("ann", 20), ("bob", 160), ("cy", 20)]
    output = sorted(capsys.readouterr().out.splitlines())
    assert output == [
        f"{giver} has {left} left" for giver in ("ann", "cy") for left in (20, 40, 60, 80)
    ]


class Served(uvicorn.Server):
    """A uvicorn server in a background thread."""

    def __init__(self, app: Starlette, loop: Literal["asyncio", "uvloop"]) -> None:
        self.socket = socket.create_server(("127.0.0.1", 0))
        super().__init__(uvicorn.Config(app, loop=loop, log_level="warning"))
        self.thread = threading.Thread(target=self.run, args=([self.socket],))

    def call(self, method: str, path: str, body: object = None) -> Any:
        port = self.socket.getsockname()[1]
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, method=method)
        request.add_header("Content-Type", "application/json")
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)

    def __enter__(self) -> Served:
        self.thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.should_exit = True
        self.thread.join()
        self.socket.close()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_todo_service(server: RunningServer, loop: Literal["asyncio", "uvloop"]) -> None:
    app: Starlette = load_example("todo_service").make_app(server.url)
    with Served(app, loop) as service, ThreadPoolExecutor(8) as pool:
        assert service.call("GET", "/todos") == []
        lists = [[f"{number}a", f"{number}b"] for number in range(8)]
        responses = pool.map(lambda texts: service.call("POST", "/todos", {"texts": texts}), lists)
        assert list(responses) == [{"added": 2}] * 8
        todos = service.call("GET", "/todos")
        assert sorted(todo["text"] for todo in todos) == sorted(chain(*lists))
        pairs = [(todo["id"], other["id"]) for todo in todos[:4] for other in todos[8:12]]
        swaps = [{"one": one, "other": other} for one, other in pairs]
        list(pool.map(lambda swap: service.call("POST", "/swap", swap), swaps))
        done = pool.map(lambda _: service.call("POST", f"/todos/{todos[0]['id']}/done"), range(8))
        assert sum(response["changed"] for response in done) == 1
    connection = pyrqlite.connect(server.url, autocommit=True)
    places = connection.execute("SELECT place FROM todo ORDER BY place").fetchall()
    connection.close()
    assert places == [(number,) for number in range(1, 17)]


def test_fastapi_notes(server: RunningServer) -> None:
    note = {"id": 1, "text": "Buy Ann's tea"}
    with Served(load_example("fastapi_notes").make_app(server.url), "asyncio") as service:
        assert service.call("POST", "/notes", {"text": note["text"]}) == note
        assert service.call("GET", "/notes/1") == note
        with pytest.raises(urllib.error.HTTPError, match="404") as raised:
            service.call("GET", "/notes/2")
        raised.value.close()


@pytest.mark.slow
@pytest.mark.cluster
def test_fastapi_notes_survive_the_leader() -> None:
    with (
        LocalCluster(3) as cluster,
        Served(load_example("fastapi_notes").make_app(cluster.url), "asyncio") as service,
    ):
        note = service.call("POST", "/notes", {"text": "Buy tea"})
        cluster.leader.kill()
        assert service.call("GET", "/notes/1") == note


def test_job_queue(server: RunningServer, capsys: pytest.CaptureFixture[str]) -> None:
    queue = load_example("job_queue")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(queue.SCHEMA)
        connection.execute("INSERT INTO job (address) VALUES ('nobody'), ('ann@example.com')")
        found = [pyrqlite.run_transaction(connection, queue.try_next_job) for _ in range(3)]
        assert found == [True, True, False]
        postponed = connection.execute("DELETE FROM job RETURNING address, attempt")
        assert postponed.fetchall() == [("nobody", 1)]

        connection.execute("INSERT INTO job (address) VALUES ('bob@example.com')")
        engine = create_engine(server.url.replace("http", "rqlite", 1))
        queue.run_ten_jobs(engine)
        engine.dispose()
        assert connection.execute("SELECT * FROM job").fetchall() == []

    assert capsys.readouterr().out == "mail to ann@example.com\nmail to bob@example.com\n"


def test_rebuild_table() -> None:
    """tests/docs/recipes/test_table_changes.py adapts the script to other tables."""
    assert load_example("rebuild_table").kept == ["name"]


def test_live_table(server: RunningServer) -> None:
    with Served(load_example("live_table").make_app(server.url), "asyncio") as service:
        host, port = service.socket.getsockname()
        listener = http.client.HTTPConnection(host, port, timeout=60)
        listener.request("GET", "/events")
        events = listener.getresponse()
        expected: list[list[object]] = []
        for number, text in enumerate(("", "tea", "cake")):
            if text:
                writer = http.client.HTTPConnection(host, port, timeout=60)
                writer.request("POST", "/messages", text)
                assert writer.getresponse().status == 200
                writer.close()
                expected.insert(0, [number, text])
            assert events.readline() == f"data: {json.dumps(expected)}\n".encode()
            assert events.readline() == b"\n"
        events.close()
        listener.close()


pytest_plugins = ["rqlite_embedded.pytest_plugin"]


def test_fixture_example(request: pytest.FixtureRequest) -> None:
    load_example("test_with_server").test_an_order_is_stored(
        request.getfixturevalue("rqlite_server")
    )
