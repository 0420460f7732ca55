"""How `pyrqlite run` starts and watches the application, also on systems without `fork`."""

import os
import signal
import sys
from contextlib import ExitStack

import pytest

from pyrqlite._cli import main
from pyrqlite._cli.isolated_python import without_isolation
from rqlite_embedded import EmbeddedServer, Options
from tests.support.forked import forked, until
from tests.support.plain_http import post
from tests.support.redirecting import make_file

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

UNUSED = "has never opened"


@pytest.fixture
def run(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 0.02)

    def start(*program, can_fork=True):
        def command():
            if not can_fork:
                del os.fork
            return main(["run", f"--database=app.db={server.url}", "--", *program])

        return stack.enter_context(forked(tmp_path / "output.txt", command))

    with ExitStack() as stack:
        yield start


def test_python_without_site_is_refused_before_any_request(tmp_path, capsys):
    users = tmp_path / "users.json"
    users.write_text("[]")

    with EmbeddedServer(None, Options(auth=str(users))) as server:
        assert main(["run", f"--database=app.db={server.url}", "--", "python", "-S"]) == 1
    assert "-S flag" in capsys.readouterr().err


@pytest.mark.every_case
@pytest.mark.parametrize("can_fork", [True, False])
def test_missing_program_is_the_last_message(run, can_fork):
    command = run("no-such-program", can_fork=can_fork)

    assert command.exit_code() == 127
    *_, warning, error = command.output.splitlines()
    assert UNUSED in warning
    assert "cannot run no-such-program" in error


@pytest.mark.every_case
@pytest.mark.parametrize("can_fork", [True, False])
def test_placeholder_appears_while_the_application_runs(run, server, can_fork):
    command = run("sh", "-c", "echo started; exec sleep 600", can_fork=can_fork)
    until(lambda: "started" in command.output)

    post(server.url, "/db/execute", ["CREATE TABLE t (a)"])

    until(lambda: os.path.exists("app.db") and os.path.getsize("app.db"))


def test_local_database_stops_the_application_without_fork(run):
    make_file("seed.db")

    command = run("sh", "-c", "mv seed.db app.db; exec sleep 600", can_fork=False)

    assert command.exit_code() == 256 - signal.SIGKILL
    assert "has created a local database" in command.output


def test_python_that_replaces_the_command_takes_over_its_checks(run, server, tmp_path):
    post(server.url, "/db/execute", ["CREATE TABLE t (a)"])
    program = "import os, threading; print(os.getpid(), threading.active_count(), flush=True)"

    # Only the first process reports, and only after its child has ended.
    command = run(sys.executable, "-c", f"{program}; os.dup2(1, 2); os.fork() and os.wait()")

    assert command.exit_code() == 0
    _, process, warning = command.output.splitlines()
    assert process == f"{command.process.pid} 1"
    assert UNUSED in warning
    assert not list(tmp_path.glob("pyrqlite-*"))


def test_python_under_systemd_is_stopped_at_a_local_database(run, monkeypatch):
    make_file("seed.db")
    monkeypatch.setenv("NOTIFY_SOCKET", "0")

    program = "import os, time; os.dup2(1, 2); os.rename('seed.db', 'app.db'); time.sleep(600)"
    command = run(sys.executable, "-c", program)

    assert command.exit_code() == -signal.SIGKILL
    assert "has created a local database" in command.output


def test_command_stays_for_a_wrapper_script(run, server, tmp_path):
    post(server.url, "/db/execute", ["CREATE TABLE t (a)"])

    command = run("sh", "-c", "echo $PPID")

    assert command.exit_code() == 0
    _, parent, warning = command.output.splitlines()
    assert parent == str(command.process.pid)
    assert UNUSED in warning
    assert not list(tmp_path.glob("pyrqlite-*"))


@pytest.mark.parametrize("rest", [[], ["-W"]])
def test_python_without_a_script(rest):
    assert without_isolation(["python", "-E", *rest]) == ["python", *rest]
