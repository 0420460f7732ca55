"""The demo survives a killed server, detects wrong totals, and leaves nothing behind."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import pyrqlite
from tests.support.pages import EXAMPLES, load_example
from tests.support.servers import RunningServer

SUCCESS = "Nothing was lost or applied twice."
THREE_NODES = [pytest.mark.cluster, pytest.mark.slow]
INTERRUPT_BEFORE_COMMIT = """
import runpy, signal, sys, threading, pyrqlite

def interrupt_before_commit(connection, function):
    function(connection)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    threading.Event().wait()

pyrqlite.run_transaction = interrupt_before_commit
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.fixture
def demo() -> Any:
    """The demo's module, with fewer transfers."""
    module: Any = load_example("demo")
    module.TRANSFERS = 8
    return module


@pytest.fixture
def process(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """The running demo, in its own process group and with its temporary files in `tmp_path`."""
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    if request.param == "embedded":
        environment.update(PATH="", RQLITED_PATH="")
    with subprocess.Popen(
        [sys.executable, EXAMPLES / "demo.py"],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as running:
        yield running
        with suppress(ProcessLookupError):
            os.killpg(running.pid, signal.SIGKILL)


def assert_clean_exit(process: subprocess.Popen[str], tmp_path: Path) -> str:
    """Wait for the demo, check that no process or file is left, and return the output."""
    output, _ = process.communicate(timeout=120)
    assert process.returncode == 0, output
    assert "Traceback" not in output
    with pytest.raises(ProcessLookupError):
        os.killpg(process.pid, 0)
    assert list(tmp_path.iterdir()) == []
    return output


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("process", "victim"),
    [("embedded", "embedded server"), pytest.param("nodes", "leader", marks=THREE_NODES)],
    indirect=["process"],
)
def test_server_is_killed_halfway(
    process: subprocess.Popen[str], victim: str, tmp_path: Path
) -> None:
    before, after = assert_clean_exit(process, tmp_path).split(f"Killed the {victim}")
    assert "100 committed" in before
    assert "125 committed" in after
    assert SUCCESS in after


@pytest.mark.slow
@pytest.mark.parametrize(
    "process", ["embedded", pytest.param("nodes", marks=THREE_NODES)], indirect=True
)
@pytest.mark.parametrize(
    ("moment", "how"), [("committed", "ctrl-c"), ("Killed", "ctrl-c"), ("Killed", "terminate")]
)
def test_interrupt(process: subprocess.Popen[str], moment: str, how: str, tmp_path: Path) -> None:
    assert process.stdout is not None
    assert any(moment in line for line in process.stdout)
    if how == "ctrl-c":
        os.killpg(process.pid, signal.SIGINT)
    else:
        process.terminate()  # unlike Ctrl-C, this does not reach the servers
    assert assert_clean_exit(process, tmp_path).endswith("Interrupted.\n")


def test_interrupt_while_the_server_starts(
    demo: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    process = mock.MagicMock()

    def start(*arguments: object, **options: object) -> object:
        demo.interrupt(signal.SIGTERM, None)
        return process

    monkeypatch.setattr(signal, "signal", mock.Mock())
    monkeypatch.setattr(subprocess, "Popen", start)
    with pytest.raises(KeyboardInterrupt), demo.embedded_process("127.0.0.1:1", str(tmp_path)):
        pass
    process.kill.assert_called_once()


@pytest.mark.slow
def test_interrupted_transfer_prints_no_warning(server: RunningServer) -> None:
    command = [sys.executable, "-c", INTERRUPT_BEFORE_COMMIT, str(EXAMPLES / "demo.py"), server.url]
    finished = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert finished.stdout.endswith("Interrupted.\n")
    assert finished.stderr == ""


def test_with_a_url(demo: Any, server: RunningServer, capsys: pytest.CaptureFixture[str]) -> None:
    demo.main(server.url)
    output = capsys.readouterr().out
    assert SUCCESS in output
    assert "Killed" not in output
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        tables = connection.execute("SELECT name FROM sqlite_schema WHERE name LIKE '%demo%'")
        assert tables.fetchall() == []


@pytest.mark.every_case
@pytest.mark.parametrize(("times", "total"), [(0, "lost"), (2, "applied twice")])
def test_wrong_totals_fail(
    demo: Any, server: RunningServer, times: int, total: str, capsys: pytest.CaptureFixture[str]
) -> None:
    make_transfer = demo.make_transfer

    def faulty(connection: pyrqlite.Connection, transfer: Any) -> int:
        for _ in range(times if transfer.number == 3 else 1):
            make_transfer(connection, transfer)
        return 0

    demo.make_transfer = faulty
    demo.load_unicode = lambda connection: None
    with pytest.raises(SystemExit, match="FAILED"):
        demo.main(server.url)
    output = " ".join(capsys.readouterr().out.split())
    assert f"transfers {total} 1 (expected 0)" in output
    assert "correct balances 8 (expected 10)" in output
