"""The prompt of `pyrqlite shell`, through a pseudo-terminal."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import pytest

import pyrqlite
from pyrqlite._base.lease_renewal import _warn_of_slow_holder
from pyrqlite._cli import main
from tests.support.clients import query
from tests.support.servers import RunningServer

pytest.importorskip("readline")
pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs a pseudo-terminal")

Output = pytest.CaptureFixture[str]
UP = "\x1b[A"


class Terminal:
    """The keyboard and the screen of a shell."""

    def __init__(self, descriptor: int, process: subprocess.Popen[bytes]) -> None:
        self.descriptor = descriptor
        self.process = process

    def type(self, keys: str, until: str = "\nrqlite> ") -> str:
        """Press keys, and return what appears on the screen up to `until`."""
        os.write(self.descriptor, keys.encode())
        screen = b""
        while until.encode() not in screen:
            assert select.select([self.descriptor], [], [], 120)[0], screen
            screen += os.read(self.descriptor, 4096)
        return screen.decode()


@contextmanager
def shell(url: str, home: Path, greeting: str = "") -> Iterator[Terminal]:
    ours, theirs = os.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "pyrqlite", "shell", url],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env={**os.environ, "HOME": str(home), "TERM": "dumb"},
    )
    try:
        terminal = Terminal(ours, process)
        screen = terminal.type("")
        assert greeting in screen
        assert "warning" not in screen
        yield terminal
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def test_session(server: RunningServer, tmp_path: Path) -> None:
    with (
        closing(pyrqlite.connect(server.url, autocommit=True)) as other,
        shell(server.url, tmp_path) as terminal,
    ):
        terminal.type("CREATE TABLE star (\n", until="...> ")
        terminal.type("name);\n")

        terminal.type("BEGIN; INSERT INTO star VALUES (char(27) || '[2J');\n", until="rqlite*> ")
        assert "no such column" in terminal.type("SELECT nope;\n", until="rqlite*> ")
        assert query(other, "SELECT * FROM star") == []
        terminal.type("COMMIT;\n")
        assert query(other, "SELECT * FROM star") == [("\x1b[2J",)]

        for mode in ("table", "csv", "json", "list"):
            terminal.type(f".mode {mode}\n")
            screen = terminal.type("SELECT * FROM star;\n")
            assert "[2J" in screen
            assert "\x1b" not in screen

        assert "pyrqlite backup" in terminal.type(".dump\n")
        assert "42" in terminal.type("SELECT 6 * 7;\n")
        terminal.type("\x04", until="\n")
        assert terminal.process.wait(120) == 0

    assert (tmp_path / ".pyrqlite_history").stat().st_mode & 0o077 == 0
    with shell(server.url, tmp_path) as terminal:
        assert "42" in terminal.type(f"{UP}\n")

        terminal.process.terminate()
        assert terminal.process.wait(120) == -signal.SIGTERM


def test_row_counts_and_commands_of_psql(server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "in.csv").write_text("name\nMira\n")
    with shell(server.url, tmp_path) as terminal:
        terminal.type("CREATE TABLE star (name);\n")
        for typed, shown in [
            ("UPDATE star SET name = 1;", "UPDATE 0"),
            ("INSERT INTO star VALUES (1), (2) RETURNING name;", "INSERT 2"),
            (".import ~/in.csv star", "Storing 1 rows"),
            ("WITH n AS (SELECT 1) UPDATE star SET name = 1;", "UPDATE 3"),
            ("DELETE FROM star;", "DELETE 3"),
            (r"\dt", "\nstar"),
            (r"\d", "\nstar"),
            (r"\d star", "CREATE TABLE"),
            (r"\?", ".import"),
            ("help", ".import"),
            (r"\timing", ".timer on"),
        ]:
            assert shown in terminal.type(f"{typed}\n")

        terminal.type("SELECT 1 AS\n", until="...> ")
        terminal.type("exit\n", until="unfinished statement")
        terminal.type(";\n")
        terminal.type("exit;\n", until="\n")
        assert terminal.process.wait(120) == 0


def test_completion_and_history(server: RunningServer, tmp_path: Path) -> None:
    with shell(server.url, tmp_path) as terminal:
        terminal.type("CREATE TABLE star (magnitude, stamp); INSERT INTO star VALUES (6, 0);\n")
        terminal.type(".tab\t", until="les")
        assert "star" in terminal.type("\n")

        terminal.type("sel\t", until="ect")
        terminal.type(" 7 * mag\t", until="nitude")
        terminal.type("\n", until="...> ")
        terminal.type("FROM s\t", until="tar")
        assert "42" in terminal.type(";\n")
        terminal.type("\\q\n", until="\n")
        assert terminal.process.wait(120) == 0

    with shell(server.url, tmp_path) as terminal:
        assert "42" in terminal.type(f"{UP}\n")
        assert "6D616709" in terminal.type("SELECT\thex('mag\t');\n")  # pasted


def test_lock_warning_waits_for_the_next_prompt(
    server: RunningServer, tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    def typed() -> Iterator[str]:
        _warn_of_slow_holder(mock.Mock())
        assert "lock" not in capsys.readouterr().err
        yield ""
        assert "warning: this session has held the database lock" in capsys.readouterr().err
        yield "exit"

    lines = typed()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("sys.stdin", mock.Mock(isatty=lambda: True))
    monkeypatch.setattr("builtins.input", lambda _: next(lines))

    assert main(["shell", server.url]) == 0


def test_greeting_mentions_the_nodes_foreign_keys(fk_server: str, tmp_path: Path) -> None:
    with shell(fk_server, tmp_path, greeting="Foreign keys are enforced"):
        pass


def test_ctrl_c_returns_to_the_prompt(server: RunningServer, tmp_path: Path) -> None:
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000) SELECT i FROM n;\n"
    with shell(server.url, tmp_path) as terminal:
        # The result is larger than the terminal's buffer, so the shell is still printing.
        terminal.type(numbers, until=" 1\r\n")
        terminal.process.send_signal(signal.SIGINT)
        screen = terminal.type("")
        assert "Interrupted" in screen
        assert "write" not in screen

        assert "42" in terminal.type("SELECT 6 * 7;\n")
