"""A command that is told to stop leaves no copy of the database behind."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")

# Runs a command, which receives a signal at the end of its first download.
PROGRAM = """
import signal, sys
from pyrqlite._cli import main
from pyrqlite.admin._backup.backup_target import FileDownload

name, action, *words = sys.argv[1:]
signal.signal(signal.Signals[name], signal.Handlers[action])
FileDownload.finish = lambda self: signal.raise_signal(signal.Signals[name])
sys.exit(main(words))
"""


def run(folder: Path, *words: str) -> int:
    environment = {**os.environ, "TMPDIR": str(folder)}
    command = [sys.executable, "-c", PROGRAM, *words]
    return subprocess.run(command, env=environment, check=False).returncode


@pytest.mark.parametrize(
    ("command", "name"), [("backup", "SIGTERM"), ("load", "SIGTERM"), ("export", "SIGHUP")]
)
def test_copies_are_removed(server: RunningServer, tmp_path: Path, command: str, name: str) -> None:
    folder = tmp_path / "files"
    folder.mkdir()
    file = folder / "app.db"
    with closing(sqlite3.connect(file)) as database:
        database.execute("CREATE TABLE customer (name TEXT)")

    status = run(folder, name, "SIG_DFL", command, server.url, str(file), "--yes")

    assert status == -signal.Signals[name]
    assert list(folder.iterdir()) == [file]


def test_nohup(server: RunningServer, tmp_path: Path) -> None:
    assert run(tmp_path, "SIGHUP", "SIG_IGN", "backup", server.url, str(tmp_path / "app.db")) == 0
