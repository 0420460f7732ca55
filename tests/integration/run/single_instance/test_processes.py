"""A takeover after the application exits, signals and exit codes. No process outlives its lease."""

import os
import shlex
import signal
import sys
from pathlib import Path

import pytest

from pyrqlite._cli import main
from tests.integration.run.single_instance.machines import STARTED, WAITING, Machines, has_ended
from tests.support.proxy import APPLY, Proxy, hold
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

COMPARE_GROUPS = """
import os
from pyrqlite._cli.process_tree import read_process

guard = read_process(os.getppid()).parent  # on an empty cluster, another supervisor is in between
print("shares its group:", os.getpgrp() == os.getpgid(read_process(guard).parent))
"""
SERVER = """
import signal, sys

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGUSR1])
print("started with a mask", flush=True)
while signal.sigwait([signal.SIGTERM, signal.SIGUSR1]) == signal.SIGUSR1:
    print("reloaded", flush=True)

print("stopping", flush=True)
with open("../may-stop") as pipe:
    pipe.read()
print("stopped", flush=True)
"""
IN_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"


def has_pending_signal(process: int) -> bool:
    return "ShdPnd:\t0000000000000000" not in Path(f"/proc/{process}/status").read_text()


def test_waiter_takes_over_and_finds_the_file(server: RunningServer, machines: Machines) -> None:
    holder, waiter = machines.start_pair(server.url)
    assert f"{STARTED} a file: False" in holder.output
    assert f"process {holder.pid} on " in waiter.output

    holder.end_application(7)

    assert holder.returncode == 7
    assert "left behind" in holder.output
    waiter.wait_for(f"{STARTED} a file: True")


@pytest.mark.every_case
@pytest.mark.parametrize("wrapper", [[], ["sh", "-c", '"$@" & wait', "sh"]], ids=["exec", "script"])
def test_graceful_stop_finishes_first(
    server: RunningServer, machines: Machines, tmp_path: Path, wrapper: list[str]
) -> None:
    os.mkfifo(tmp_path / "may-stop")
    holder = machines.start(server.url, *wrapper, sys.executable, "-c", SERVER)
    holder.wait_for(STARTED)
    waiter = machines.start(server.url, "grep", "stopped", "../machine-1/output.txt")
    waiter.wait_for(WAITING)
    if not wrapper:
        holder.send_signal(signal.SIGUSR1)
        holder.wait_for("reloaded")

    holder.terminate()
    holder.wait_for("stopping")

    # A second signal must not cut the stop short.
    supervisors = holder.processes()[:2]
    holder.terminate()
    wait_until(lambda: not any(map(has_pending_signal, supervisors)), what="the signal is taken")
    assert not has_ended(supervisors[1])
    (tmp_path / "may-stop").write_text("")

    assert holder.wait(60) == (-signal.SIGTERM if wrapper else 0)
    assert waiter.wait(60) == 0
    assert "left behind" not in holder.output


def test_signal_for_the_group_arrives_once(
    server: RunningServer, machines: Machines, tmp_path: Path
) -> None:
    (tmp_path / "may-stop").touch()
    holder = machines.start(server.url, sys.executable, "-c", SERVER)
    holder.wait_for(STARTED)

    assert [os.getpgid(process) for process in holder.processes()].count(holder.pid) == 1

    os.killpg(holder.pid, signal.SIGUSR1)
    holder.wait_for("reloaded")
    holder.terminate()  # follows the first signal through both supervisors

    assert holder.wait(60) == 0
    assert holder.output.count("reloaded") == 1


def test_application_can_start_a_session(server: RunningServer, machines: Machines) -> None:
    holder = machines.start(server.url, sys.executable, "-c", "import os; os.setsid()")

    assert holder.wait(60) == 0


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["command", "guard", "application", "process group"])
def test_no_process_outlives_a_killed_one(
    server: RunningServer, machines: Machines, victim: str
) -> None:
    holder, waiter = machines.start_pair(server.url)
    command, guard, *others = holder.processes()
    application = min(others)
    targets = {
        "command": command,
        "guard": guard,
        "application": application,
        "process group": -command,
    }

    os.kill(targets[victim], signal.SIGKILL)

    waiter.wait_for(STARTED)
    assert holder.wait(60) in (-signal.SIGKILL, 128 + signal.SIGKILL)


def test_application_ends_if_both_supervisors_are_killed(
    server: RunningServer, machines: Machines
) -> None:
    holder = machines.start(server.url, "sh", "-c", f"echo {STARTED} $$; exec sleep 600")
    application = holder.printed_process()
    command, guard, *_ = holder.processes()

    for number in (signal.SIGSTOP, signal.SIGKILL):
        os.kill(guard, number)
        os.kill(command, number)

    wait_until(lambda: has_ended(application), what="the application has ended")


def test_option_survives_the_restart_without_a_password(
    server: RunningServer, machines: Machines
) -> None:
    _, waiter = machines.start_pair(server.url.replace("://", "://user:change-me@"))

    assert "change-me" not in Path(f"/proc/{waiter.pid}/cmdline").read_text()


@pytest.mark.slow
def test_lost_heartbeat_causes_no_takeover(server: RunningServer, machines: Machines) -> None:
    with Proxy(server.url) as proxy:
        holder, waiter = machines.start_pair(f"{proxy.url}/?discovery=false", server.url)

        target = proxy.count(APPLY) + 8
        proxy.script(APPLY, hold)
        wait_until(lambda: proxy.count(APPLY) >= target, what="further heartbeats")
        proxy.release_held()

        assert holder.poll() is None
        assert STARTED not in waiter.output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_ends_a_waiter(server: RunningServer, machines: Machines, number: int) -> None:
    holder, waiter = machines.start_pair(server.url)

    waiter.send_signal(number)

    assert waiter.wait(60) == -number
    assert STARTED not in waiter.output
    assert holder.poll() is None


def test_waiter_ignores_a_hangup_under_nohup(server: RunningServer, machines: Machines) -> None:
    holder = machines.start(server.url)
    holder.wait_for(STARTED)
    assert isinstance(holder.args, list)
    waiter = machines.run(["nohup", *holder.args])
    waiter.wait_for(WAITING)

    waiter.send_signal(signal.SIGHUP)
    holder.end_application(0)

    waiter.wait_for(STARTED)


@pytest.mark.slow
def test_read_without_a_response_is_repeated(server: RunningServer, machines: Machines) -> None:
    with Proxy(server.url) as proxy:
        proxy.stall_read("_pyrqlite_instance")
        machine = machines.start(f"{proxy.url}/?discovery=false", "true")

        assert machine.wait(60) == 0
        assert proxy.abandoned.is_set()


def test_failed_start_releases_the_lease(server: RunningServer, machines: Machines) -> None:
    machine = machines.start(server.url, "no-such-program")
    assert machine.wait(60) == 127
    assert "cannot run no-such-program" in machine.output

    machine = machines.start(server.url, "true")
    assert machine.wait(60) == 0
    assert WAITING not in machine.output


def test_parent_that_ignores_its_children(server: RunningServer, machines: Machines) -> None:
    machine = machines.start(server.url, "sh", "-c", "exit 3", script="trap '' CHLD")

    assert machine.wait(60) == 3


def test_application_inherits_systemds_sockets(server: RunningServer, machines: Machines) -> None:
    program = ["sh", "-c", 'test "$LISTEN_PID" = $$']
    machine = machines.start(server.url, *program, script="export LISTEN_PID=$$")

    assert machine.wait(60) == 0


def test_log_filter_outlives_the_command(server: RunningServer, machines: Machines) -> None:
    program = ["sh", "-c", "sleep 600 & echo last words"]
    machine = machines.start(server.url, *program, script="exec > >(sort)")

    assert machine.wait(60) == 0
    machine.wait_for("last words")  # `sort` prints once `sleep` has been killed


def test_terminal_that_stops_background_output(server: RunningServer, machines: Machines) -> None:
    """The guard is in the background when it reports the process that was left behind."""
    run = f"-m pyrqlite run --single-instance --database app.db={server.url} -- sh -c 'sleep 600 & exit 3'"
    script = f"stty tostop; exec {shlex.quote(sys.executable)} {run}"

    machine = machines.run([sys.executable, "-c", IN_TERMINAL, "sh", "-c", script])

    assert machine.wait(60) == 3
    assert "left behind" in machine.output


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("line", "shares_group"),
    [("{} </dev/null", True), ("{} & wait $!", True), ("{} </dev/null & wait $!", False)],
    ids=["foreground", "background", "process manager"],
)
def test_group_in_a_terminal(
    server: RunningServer, machines: Machines, line: str, shares_group: bool
) -> None:
    """The application can read the terminal only if it stays in the command's group."""
    run = [sys.executable, "-m", "pyrqlite", "run", "--single-instance"]
    run += [f"--database=app.db={server.url}", "--", sys.executable, "-c", COMPARE_GROUPS]
    script = "set -m; " + line.format(shlex.join(run))

    machine = machines.run([sys.executable, "-c", IN_TERMINAL, "bash", "-c", script])

    machine.wait_for(f"shares its group: {shares_group}")


def test_missing_ca_file_is_named(machines: Machines) -> None:
    machine = machines.start("https://127.0.0.1:1/?ca_cert=missing.pem")

    assert machine.wait(60) == 1
    assert "ca_cert" in machine.output


def test_other_systems_are_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")

    assert main(["run", "--single-instance", "--database", "app.db=http://node:4001", "true"]) == 1
    assert "needs Linux" in capsys.readouterr().err


def test_standby_checks_its_file_before_it_waits(
    server: RunningServer, machines: Machines, tmp_path: Path
) -> None:
    machines.start(server.url).wait_for(STARTED)
    (tmp_path / "old.db").write_text("an imported file")

    command = [sys.executable, "-m", "pyrqlite", "run", "--single-instance"]
    standby = machines.run([*command, f"--database=../old.db={server.url}", "true"])

    standby.wait_for("move it away")
    assert standby.wait(90) == 1
