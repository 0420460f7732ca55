"""Windows compatibility. Each test simulates one Windows behaviour and runs on any platform."""

import mmap
import ntpath
import os
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite._runtime.shell import shell_quote
from pyrqlite.sqlite3 import redirect
from rqlite_embedded import EmbeddedServer
from tests import ROOT
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.servers import RunningServer


def python(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    environment = {**os.environ, "PYTHONIOENCODING": "cp1252"}
    return subprocess.run(
        [sys.executable, *arguments], capture_output=True, env=environment, timeout=120
    )


def test_mmap_moves_the_position(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    real = mmap.mmap

    def rewinding(descriptor: int, length: int, access: int) -> mmap.mmap:
        os.lseek(descriptor, 0, os.SEEK_SET)
        return real(descriptor, length, access=access)

    monkeypatch.setattr(mmap, "mmap", rewinding)
    Path("dump.sql").write_text("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1);" * 4)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.admin.load("dump.sql")
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(4,)]


def test_localhost_is_ipv6_first(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    connect, tried = socket.socket.connect, set()

    def both(_host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", port, 0, 0)),
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port)),
        ]

    def noting(sock: socket.socket, address: Any) -> None:
        tried.add(address[0])
        connect(sock, address)

    monkeypatch.setattr(socket, "getaddrinfo", both)
    monkeypatch.setattr(socket.socket, "connect", noting)
    with closing(pyrqlite.connect(server.url.replace("127.0.0.1", "localhost"))) as connection:
        connection.ping()
    assert tried == {"127.0.0.1"}


def test_paths_have_a_drive_and_no_case(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.path.realpath
    monkeypatch.setattr(
        os.path,
        "realpath",
        lambda path, **options: real(os.fspath(path).removeprefix("Q:/"), **options),
    )
    monkeypatch.setattr(os.path, "normcase", ntpath.normcase)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t AS SELECT 1 AS a")
    with redirect("Q:/app.db", server.url):
        for name in ("file:///Q:/app.db", "file://localhost/Q%3A/app.db?mode=rw", "Q:/APP.db"):
            with closing(sqlite3.connect(name, uri=True)) as opened:
                assert opened.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_the_shell_has_only_double_quotes(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        assert shell_quote(r"C:\my data\app.db") == r'"C:\my data\app.db"'


@pytest.mark.slow
def test_run_command_works_without_fork(server: RunningServer) -> None:
    main = "import os, runpy; vars(os).pop('fork', None); runpy.run_module('pyrqlite', run_name='__main__')"
    run = ("-c", main, "run", "--database", f"app.db={server.url}", "--")
    program = "import sqlite3; sqlite3.connect('app.db').execute('CREATE TABLE t (a)'); exit(7)"
    assert python(*run, sys.executable, "-c", program).returncode == 7
    with closing(pyrqlite.connect(server.url)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == []
    assert python(*run, sys.executable, "-c", "pass").stderr.count(b"has never opened") == 1
    assert python(*run, "no-such-program").returncode == 127


@pytest.mark.slow
def test_piped_command_output_is_utf8() -> None:
    with EmbeddedServer("星.db") as server:
        done = python("-m", "pyrqlite", "status", server.url)
    assert "星" in done.stdout.decode(), done.stderr


@pytest.mark.slow
def test_demo_runs_with_piped_output() -> None:
    done = python(str(ROOT / "examples" / "demo.py"))
    assert b"Nothing was lost" in done.stdout, done.stderr
