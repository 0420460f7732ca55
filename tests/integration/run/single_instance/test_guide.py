"""Run gunicorn with the guide's command, through the loss of a machine and of the leader."""

import shlex
import sys
from collections.abc import Iterator
from configparser import RawConfigParser
from contextlib import closing, suppress
from http.client import HTTPException
from itertools import count
from pathlib import Path

import pytest

import pyrqlite
from tests.integration.run.single_instance.machines import WAITING, Machines
from tests.support.pages import DOCS, blocks
from tests.support.plain_http import send_once
from tests.support.rqlited import NodeOptions, free_port, wait_until
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

APP = """
import sqlite3
from contextlib import closing

def app(environ, start_response):
    with closing(sqlite3.connect("app.db")) as connection, connection:
        connection.execute("CREATE TABLE IF NOT EXISTS visit (path TEXT)")
        connection.execute("INSERT INTO visit VALUES (?)", [environ["PATH_INFO"]])
    start_response("200 OK", [("Content-Length", "0")])
    return []
"""


def unit_command(addresses: str, port: int) -> list[str]:
    [text] = blocks(DOCS / "run.md", "ini")
    unit = RawConfigParser()
    unit.read_string(text.replace("\\\n", ""))

    command = unit["Service"]["ExecStart"]
    command = command.replace("/opt/app/.venv/bin", str(Path(sys.executable).parent))
    command = command.replace("/opt/app/", "")
    command = command.replace("10.0.0.1:4001,10.0.0.2:4001,10.0.0.3:4001", addresses)
    return shlex.split(command.replace("0.0.0.0:8000", f"127.0.0.1:{port}"))


def test_no_acknowledged_request_is_lost(
    cluster_factory: ClusterFactory,
    machines: Machines,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = cluster_factory(3, NodeOptions(foreign_keys=True, raft_timeout="1s"))
    addresses = ",".join(cluster.hosts)
    (tmp_path / "app.py").write_text(APP)
    monkeypatch.setenv("GUNICORN_CMD_ARGS", f"--workers 2 --pythonpath {tmp_path}")
    port = free_port()
    paths: Iterator[str] = (f"/{number}" for number in count())
    acknowledged: list[str] = []

    def visit(times: int) -> None:
        target = len(acknowledged) + times

        def is_done() -> bool:
            path = next(paths)
            with suppress(OSError, HTTPException):
                if send_once(f"http://127.0.0.1:{port}", "POST", path, b"").status == 200:
                    acknowledged.append(path)
            return len(acknowledged) == target

        wait_until(is_done, what="the site responds", seconds=120)

    first = machines.run(unit_command(addresses, port))
    visit(10)
    second = machines.run(unit_command(addresses, port))
    second.wait_for(WAITING)

    first.die()
    visit(10)
    cluster.leader().kill()
    visit(10)

    second.terminate()
    assert second.wait(60) == 0
    with closing(pyrqlite.connect(f"http://{addresses}")) as connection:
        assert [path for (path,) in connection.execute("SELECT path FROM visit")] == acknowledged
