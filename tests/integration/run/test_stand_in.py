"""While there is no placeholder, `pyrqlite run` stays as the application's parent."""

import os
import select
import signal
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

import pyrqlite
from pyrqlite._cli.process_tree import descendants, kill, read_process
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.redirecting import command, make_file, run
from tests.support.rqlited import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

# It prints its ID, and then the name of each signal that it receives.
LISTENER = """
import os, signal, sys
signal.alarm(200)
numbers = {signal.SIGTERM, signal.SIGUSR1, signal.SIGWINCH, signal.SIGRTMIN}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
exec(sys.argv[1])
print(os.getpid(), flush=True)
while True:
    print(signal.Signals(signal.sigwait(numbers)).name, flush=True)
"""


@contextmanager
def listener(server, setup=""):
    """Yield the command's process and the application's ID."""
    program = command(server.url, sys.executable, "-c", LISTENER, setup)
    pipe = subprocess.PIPE
    with subprocess.Popen(program, stdin=pipe, stdout=pipe, text=True, process_group=0) as process:
        try:
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


def fill(server):
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")


def state(process_id):
    process = read_process(process_id)
    return process.state if process else b"Z"


@pytest.mark.every_case
@pytest.mark.parametrize("options", [[], ["--single-instance"]], ids=["plain", "single"])
def test_program_that_exits_at_once_fails(server, options):
    make_file("seed.db")
    program = command(server.url, "mv", "seed.db", "app.db")
    program[4:4] = options

    done = subprocess.run(program, capture_output=True, text=True, timeout=120)
    assert done.returncode != 0
    assert "error: the application has created a local database" in done.stderr


def test_local_database_is_an_error_after_the_path_was_opened(server):
    make_file("seed.db")
    program = (
        "import os, sqlite3; sqlite3.connect('app.db').close(); os.rename('seed.db', 'app.db')"
    )

    done = run(server.url, sys.executable, "-c", program)
    assert done.returncode != 0
    assert "pyrqlite: error" in done.stderr


def test_failure_with_a_local_database_keeps_its_code(server):
    make_file("seed.db")
    done = run(server.url, "sh", "-c", "mv seed.db app.db; exit 7")
    assert done.returncode in (7, -signal.SIGKILL)


def test_isolated_python_behind_a_wrapper_is_named(server):
    fill(server)
    program = "import sqlite3; sqlite3.connect('app.db').execute('SELECT * FROM t')"

    done = run(server.url, "sh", "-c", 'exec "$0" -I -c "$1"', sys.executable, program)
    assert done.returncode == 1
    assert "`python -I`" in done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("script", "code"),
    [("exit 0", 0), ("exit 7", 7), ("kill -USR1 $$", -signal.SIGUSR1), ("kill -9 $$", -9)],
)
def test_exit_status_is_kept(server, script, code):
    assert run(server.url, "sh", "-c", script).returncode == code


@pytest.mark.parametrize("setup", ["", "os.setsid()"], ids=["same group", "own group"])
def test_each_signal_arrives_once(server, setup):
    with listener(server, setup) as (process, application):
        assert application != process.pid

        # A duplicate would be printed before the next signal's name.
        for send, name in [
            (os.killpg, "SIGTERM"),
            (os.kill, "SIGWINCH"),
            (os.kill, "SIGTERM"),
            (os.killpg, "SIGUSR1"),
            (os.kill, "SIGRTMIN"),
        ]:
            send(process.pid, signal.Signals[name])
            assert process.stdout.readline() == f"{name}\n"


def test_broken_pipe_of_the_command_is_not_forwarded(server):
    setup = "numbers.add(signal.SIGPIPE); signal.pthread_sigmask(signal.SIG_BLOCK, numbers)"
    with listener(server, setup) as (process, _):
        # The first shows that the command is ready. The second may overtake the SIGPIPE.
        for number in (signal.SIGUSR1, signal.SIGWINCH, signal.SIGTERM):
            process.send_signal(number)
            assert process.stdout.readline() == f"{number.name}\n"
            process.send_signal(signal.SIGPIPE)


def test_application_dies_with_the_command(server):
    with listener(server) as (process, application):
        process.kill()
        wait_until(lambda: state(application) == b"Z", what="the application's end")


def test_signals_arrive_without_the_companion(server):
    with listener(server) as (process, application):

        def others():
            return [child for child in descendants(process.pid) if child.id != application]

        kill(wait_until(others, what="the companion"))
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.readline() == "SIGUSR1\n"
        os.kill(application, signal.SIGKILL)


def test_job_control(server):
    with listener(server) as (process, application):
        for send in (os.killpg, os.kill):
            # While it forwards this signal, the command cannot yet read its own SIGTSTP.
            process.send_signal(signal.SIGURG)
            wait_until(lambda: state(process.pid) == b"S", what="the command's sleep")
            send(process.pid, signal.SIGTSTP)
            _, status = os.waitpid(process.pid, os.WUNTRACED)
            assert os.WSTOPSIG(status) == signal.SIGTSTP
            assert state(application) == b"T"

            send(process.pid, signal.SIGCONT)
            process.send_signal(signal.SIGUSR1)
            assert select.select([process.stdout], [], [], 100)[0], "it has stopped again"
            assert process.stdout.readline() == "SIGUSR1\n"


def test_closed_input_is_noticed(server):
    with listener(server, "os.close(0)") as (process, _):
        poll = select.poll()
        poll.register(process.stdin, select.POLLERR)
        assert poll.poll(100_000)


@pytest.mark.parametrize("reason", ["placeholder", "NOTIFY_SOCKET", "LISTEN_PID"])
def test_application_keeps_the_process_id(server, monkeypatch, reason):
    if reason == "placeholder":
        fill(server)
    else:
        monkeypatch.setenv(reason, "0")

    with listener(server) as (process, application):
        assert application == process.pid
