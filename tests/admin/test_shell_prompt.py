"""The prompt of `pyrqlite shell`, through a pseudo-terminal."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import pyrqlite
from tests.support.clients import query
from tests.support.servers import RunningServer

pytest.importorskip("readline")
pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs a pseudo-terminal")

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
        assert greeting in terminal.type("")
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

        assert "not supported" in terminal.type(".dump\n")
        assert "42" in terminal.type("SELECT 6 * 7;\n")
        terminal.type("\x04", until="\n")
        assert terminal.process.wait(120) == 0

    assert (tmp_path / ".pyrqlite_history").stat().st_mode & 0o077 == 0
    with shell(server.url, tmp_path) as terminal:
        assert "42" in terminal.type(f"{UP}\n")

        terminal.process.terminate()
        assert terminal.process.wait(120) == -signal.SIGTERM


def test_greeting_mentions_the_nodes_foreign_keys(fk_server: str, tmp_path: Path) -> None:
    with shell(fk_server, tmp_path, greeting="Foreign keys are enforced"):
        pass


def test_ctrl_c_returns_to_the_prompt(server: RunningServer, tmp_path: Path) -> None:
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000) SELECT i FROM n;\n"
    with shell(server.url, tmp_path) as terminal:
        # The result is larger than the terminal's buffer, so the shell is still printing.
        terminal.type(numbers, until=" 1\r\n")
        terminal.process.send_signal(signal.SIGINT)
        assert "Interrupted" in terminal.type("")

        assert "42" in terminal.type("SELECT 6 * 7;\n")
