"""What the supervisors do when the lease changes, or a process resists them.

Each test forks, because a supervisor adopts orphans and collects all children of its process.
"""

import ctypes
import fcntl
import math
import os
import signal
import termios
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import process_tree
from pyrqlite._cli.process_tree import descendants, read_process
from pyrqlite._cli.single_instance import instance_lease, lease_store
from pyrqlite._cli.single_instance import lease_supervisor as supervisor
from pyrqlite._cli.single_instance.command_process import run_single_instance
from pyrqlite._cli.single_instance.instance_lease import InstanceLease, now
from pyrqlite._cli.single_instance.shared_memory import shared
from pyrqlite.hooks import lease_hooks
from pyrqlite.options import make_options
from tests.integration.run.single_instance.machines import PAUSED, RESUMED, has_ended, state_of
from tests.support.forked import SECONDS, forked, until

# Each application prints the ID of a process, once that is ready.
SLEEPER = "echo $$; exec sleep 600"
WITH_DAEMON = "setsid sh -c 'echo $$; exec sleep 600' & wait"
LEAVES_ORPHAN = "sleep 600 & echo $!; exit 3"
LEFT_BEHIND = "left behind"
OUT_OF_REACH = "PermissionError: cannot stop all"


def shell(script):
    signal.pthread_sigmask(signal.SIG_UNBLOCK, supervisor.FORWARDED_SIGNALS)
    os.execvp("sh", ["sh", "-c", script])


@pytest.fixture
def fork(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(supervisor, "POLL_SECONDS", 0.01)
    # No test may pass only because a wait has run out.
    monkeypatch.setattr(supervisor, "_LINGER_SECONDS", 600)
    monkeypatch.setattr(supervisor, "_STOP_SECONDS", 600)
    with ExitStack() as stack:
        yield lambda main: stack.enter_context(forked(tmp_path / "output.txt", main))


class Lease:
    """A lease that the test controls. `remaining` is the number of seconds until it expires."""

    def __init__(self):
        self.remaining = shared(ctypes.c_double)
        self.remaining.value = 600
        self._checks = shared(ctypes.c_int64)

    def expiry(self):
        self._checks.value += 1
        return now() + self.remaining.value

    def change(self, remaining):
        """Set `remaining`, and wait until the supervisor has polled a few times."""
        self.remaining.value = remaining
        checks = self._checks.value
        until(lambda: self._checks.value > checks + 15)


@pytest.fixture
def lease():
    return Lease()


@pytest.fixture
def supervise(fork, lease):
    """Supervise a script, after calling `prepare`. The last line of the output is the outcome."""

    def start(script, prepare=lambda: None):
        def main():
            signal.pthread_sigmask(signal.SIG_BLOCK, supervisor.FORWARDED_SIGNALS)
            parent = supervisor.LeaseSupervisor(lambda: shell(script), lease.expiry)
            prepare()
            try:
                print("returned", parent.wait_for_all())
            except OSError as error:
                print(f"{type(error).__name__}: {error}")

        return fork(main)

    return start


def outcome(parent):
    """Return the lines that follow the application's first line, once the supervisor has ended."""
    parent.exit_code()
    return parent.output.splitlines()[1:]


def test_each_pause_is_reported_once(supervise, lease):
    parent = supervise(WITH_DAEMON)
    daemon = parent.printed_process()

    for _ in range(2):
        lease.change(-1)
        until(lambda: state_of(daemon) == "T")
        lease.change(600)
        assert state_of(daemon) != "T"

    events = [line.split()[1] for line in parent.output.splitlines()[1:]]
    assert events == ["paused", "resumed", "paused", "resumed"]


def test_application_that_was_stopped_stays_stopped(supervise, lease):
    parent = supervise("echo $$; kill -STOP $$")
    application = parent.printed_process()
    until(lambda: state_of(application) == "T")

    lease.change(-1)
    lease.change(600)

    assert state_of(application) == "T"
    assert PAUSED not in parent.output
    assert RESUMED not in parent.output


def test_orphan_is_paused_too(supervise, lease):
    parent = supervise(LEAVES_ORPHAN)
    orphan = parent.printed_process()
    until(lambda: len(descendants(parent.process.pid)) == 1)

    lease.change(-1)
    until(lambda: state_of(orphan) == "T")
    lease.change(600)
    os.kill(orphan, signal.SIGKILL)

    assert outcome(parent)[-1] == "returned 3"


def test_lost_lease_ends_every_process(supervise, lease):
    parent = supervise(WITH_DAEMON)
    daemon = parent.printed_process()

    lease.remaining.value = -math.inf

    assert outcome(parent) == ["returned None"]
    assert has_ended(daemon)


def test_stop_shortens_a_pause(supervise, lease):
    parent = supervise(SLEEPER)
    application = parent.printed_process()
    lease.change(-10)
    until(lambda: state_of(application) == "T")

    parent.send(signal.SIGTERM)

    assert outcome(parent)[-1] == "returned None"
    assert has_ended(application)


def test_orphan_is_killed_without_a_request_to_stop(supervise, monkeypatch):
    monkeypatch.setattr(supervisor, "_LINGER_SECONDS", 0)
    parent = supervise(LEAVES_ORPHAN)

    message, result = outcome(parent)

    assert LEFT_BEHIND in message
    assert result == "returned 3"
    assert has_ended(parent.printed_process())


def test_orphan_that_ignores_the_stop_is_killed(supervise, monkeypatch):
    monkeypatch.setattr(supervisor, "_LINGER_SECONDS", 0)
    monkeypatch.setattr(supervisor, "_STOP_SECONDS", 0.05)
    parent = supervise(f"sh -c 'trap \"\" TERM; {SLEEPER}' & wait")
    orphan = parent.printed_process()

    parent.send(signal.SIGTERM)

    assert LEFT_BEHIND in outcome(parent)[0]
    assert has_ended(orphan)


def test_orphan_is_asked_to_stop(supervise, monkeypatch):
    monkeypatch.setattr(supervisor, "_LINGER_SECONDS", 0)
    parent = supervise(WITH_DAEMON)
    parent.printed_process()

    parent.send(signal.SIGTERM)

    assert outcome(parent) == [f"returned {-signal.SIGTERM}"]


def refuse(process, number):
    raise PermissionError


@pytest.mark.every_case
@pytest.mark.parametrize("event", ["outage", "takeover", "stop"])
def test_process_of_another_user_is_an_error(supervise, lease, monkeypatch, event):
    parent = supervise(SLEEPER, lambda: monkeypatch.setattr(os, "kill", refuse))
    application = parent.printed_process()
    parent.send(signal.SIGUSR1)
    until(lambda: "cannot pass on SIGUSR1" in parent.output)

    if event == "stop":
        parent.send(signal.SIGTERM)
    else:
        lease.remaining.value = -1 if event == "outage" else -math.inf

    try:
        assert outcome(parent)[-1].startswith(OUT_OF_REACH)
        assert PAUSED not in parent.output
    finally:
        os.kill(application, signal.SIGKILL)


def test_hidden_process_is_an_error(supervise, lease, monkeypatch):
    def hide():
        for module in (process_tree, supervisor):
            monkeypatch.setattr(module, "read_process", lambda _: None)

    parent = supervise(SLEEPER, hide)
    application = parent.printed_process()

    lease.remaining.value = -1

    try:
        assert outcome(parent)[-1].startswith(OUT_OF_REACH)
    finally:
        os.kill(application, signal.SIGKILL)


def test_process_that_outlasts_sigkill_is_an_error(supervise, lease, monkeypatch):
    monkeypatch.setattr(supervisor, "_KILL_SECONDS", 0)
    parent = supervise(SLEEPER, lambda: monkeypatch.setattr(os, "kill", lambda *_: None))
    application = parent.printed_process()

    lease.remaining.value = -math.inf

    try:
        assert outcome(parent)[-1].startswith("TimeoutError: cannot stop all")
    finally:
        os.kill(application, signal.SIGKILL)


# The command and the guard together, with a real lease.


@pytest.fixture
def run_command(fork, server, monkeypatch):
    monkeypatch.setattr(instance_lease, "_POLL_SECONDS", 0.05)
    # A slow test machine must cause neither a timeout nor a pause.
    monkeypatch.setattr(lease_store, "_TIMEOUT_SECONDS", 600)
    monkeypatch.setattr(instance_lease, "_HOLD_SECONDS", 600)

    def start(application, prepare=lambda: None):
        def main():
            prepare()
            run_single_instance(InstanceLease(make_options(server.url)), application, int)

        return fork(main)

    return start


@pytest.fixture
def db(server):
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        yield connection


def change_lease(db, assignment):
    lease_hooks.write_beside_locks(db, [f"UPDATE _pyrqlite_instance SET {assignment}"], SECONDS)


def beats(db):
    return lease_hooks.read_beside_writes(db, "SELECT beats FROM _pyrqlite_instance", SECONDS)[0][0]


def guard_of(command):
    return descendants(command.process.pid)[0].id


def test_holder_answers_a_waiter_and_yields_to_a_successor(run_command, db, monkeypatch):
    monkeypatch.setattr(instance_lease, "_HEARTBEAT_SECONDS", 600)
    command = run_command(lambda: shell(WITH_DAEMON))
    daemon = command.printed_process()
    until(lambda: beats(db) >= 4)  # the first heartbeat came with the term

    change_lease(db, "beats = 101")
    until(lambda: beats(db) > 101)
    change_lease(db, "holder = 'another'")

    assert command.exit_code() == os.EX_TEMPFAIL
    assert "has not confirmed its lease: it belongs to another" in command.output
    assert has_ended(daemon)


def test_daemon_ends_with_the_command(run_command):
    command = run_command(lambda: shell(WITH_DAEMON))
    daemon = command.printed_process()

    command.send(signal.SIGKILL)

    until(lambda: has_ended(daemon))
    assert command.exit_code() == -signal.SIGKILL


def test_waiting_guard_ends_with_the_command(run_command, server):
    InstanceLease(make_options(server.url)).try_to_acquire()
    command = run_command(lambda: shell(SLEEPER))
    until(lambda: command.output)
    guard = guard_of(command)

    command.send(signal.SIGKILL)

    try:
        until(lambda: has_ended(guard))
    finally:
        if not has_ended(guard):  # it would wait forever
            os.kill(guard, signal.SIGKILL)
    assert command.exit_code() == -signal.SIGKILL


@pytest.mark.every_case
@pytest.mark.parametrize("has_tunnel", [False, True])
def test_daemon_ends_with_the_guard(run_command, monkeypatch, has_tunnel):
    def start_tunnel():
        if has_tunnel:
            Path("tunnel").write_text(str(os.posix_spawnp("sleep", ["sleep", "600"], os.environ)))

    monkeypatch.setattr(supervisor, "_LINGER_SECONDS", 0)
    command = run_command(lambda: shell(WITH_DAEMON), start_tunnel)
    daemon = command.printed_process()
    guard = read_process(read_process(daemon).parent).parent

    os.kill(guard, signal.SIGKILL)

    assert command.exit_code() == 128 + signal.SIGKILL
    assert has_ended(daemon)
    if has_tunnel:
        tunnel = int(Path("tunnel").read_text())
        assert not has_ended(tunnel)
        os.kill(tunnel, signal.SIGKILL)


def print_signals():
    numbers = [signal.SIGHUP, signal.SIGINT, signal.SIGUSR1]
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    print(os.getpid())
    while True:
        print(signal.Signals(signal.sigwait(numbers)).name)


def test_signals_of_a_terminal_arrive_once(run_command):
    keyboard, terminal = os.openpty()

    def open_terminal():
        os.close(keyboard)
        fcntl.ioctl(terminal, termios.TIOCSCTTY)

    def received():
        return command.output.split()[1:]

    command = run_command(print_signals, open_terminal)
    os.close(terminal)
    with open(keyboard, "wb", buffering=0) as keys:
        command.printed_process()
        guard = guard_of(command)
        until(lambda: os.getpgid(guard) == guard)

        keys.write(b"\x03")
        until(received)
        command.send(signal.SIGUSR1)  # it would follow a forwarded Ctrl-C
        until(lambda: "SIGUSR1" in received())
        command.send(signal.SIGINT)
        until(lambda: len(received()) > 2)

    until(lambda: len(received()) > 3)
    assert received() == ["SIGINT", "SIGUSR1", "SIGINT", "SIGHUP"]


def test_application_has_no_trace_of_the_command(run_command):
    def pass_sockets():
        os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_PIDFDID="7")

    def application():
        print(os.environ.get("LISTEN_PIDFDID"), descendants(os.getpid()))
        return 0

    command = run_command(application, pass_sockets)

    assert command.exit_code() == 0
    assert command.output == "None []\n"


def test_application_does_not_start_with_an_expired_lease(fork, server, monkeypatch):
    monkeypatch.setattr(instance_lease, "_HOLD_SECONDS", -1)
    expired = InstanceLease(make_options(server.url))
    expired.try_to_acquire()
    assert expired.is_acquired

    def guard():
        signal.pthread_sigmask(signal.SIG_BLOCK, supervisor.FORWARDED_SIGNALS)
        signal.raise_signal(signal.SIGTERM)  # this ends the wait
        print(supervisor.run_launcher(expired, os.getppid(), lambda: shell(SLEEPER)))

    waiting = fork(guard)

    assert waiting.exit_code() == 0
    assert waiting.output == f"{-signal.SIGTERM}\n"
