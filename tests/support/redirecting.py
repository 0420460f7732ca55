"""Run programs with `pyrqlite run`, and inspect their databases."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pyrqlite
from tests.support.servers import RunningServer

WRITE = "import sqlite3; sqlite3.connect('app.db').executescript('CREATE TABLE t (a); INSERT INTO t VALUES (1)')"


def command(url: str, *program: str) -> list[str]:
    return [sys.executable, "-m", "pyrqlite", "run", "--database", f"app.db={url}", "--", *program]


def run(url: str, *program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command(url, *program), capture_output=True, text=True, timeout=120)


def on_cluster(server: RunningServer, sql: str) -> list[Any]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        return connection.execute(sql).fetchall()


def make_file(path: str) -> bytes:
    with closing(sqlite3.connect(path)) as file:
        file.executescript("PRAGMA journal_mode = WAL; CREATE TABLE old (a)")
    return Path(path).read_bytes()
