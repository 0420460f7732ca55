"""The application does not run while its lease is not confirmed. Other processes do."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import pyrqlite
from pyrqlite._cli.process_tree import Pause, Process, read_process
from tests.integration.run.single_instance.machines import (
    PAUSED,
    RESUMED,
    STARTED,
    Machines,
    has_ended,
    state_of,
)
from tests.support.proxy import Proxy
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

SLEEPER = ["sh", "-c", f"echo {STARTED} $$; exec sleep 600"]
# As in a container without CAP_KILL, whose application has changed its user.
MAY_NOT_SIGNAL = """
import sys
from unittest.mock import patch
from pyrqlite._cli import main

with patch("os.kill", side_effect=PermissionError):
    sys.exit(main(sys.argv[1:]))
"""
# Supervises a command under a lease that has just expired whenever the given file exists.
SUPERVISOR = """
import os, sys
from pyrqlite._cli.single_instance.instance_lease import now
from pyrqlite._cli.single_instance.lease_supervisor import LeaseSupervisor

outage, *command = sys.argv[1:]

def expiry():
    return now() - 1 if os.path.exists(outage) else now() + 60

LeaseSupervisor(lambda: os.execvp(command[0], command), expiry).wait_for_all()
"""


@pytest.fixture
def sleeper() -> Iterator[Process]:
    with subprocess.Popen(["sleep", "600"]) as child:
        process = read_process(child.pid)
        assert process is not None
        yield process
        child.kill()


def wait_for_stop(process: int) -> None:
    wait_until(lambda: state_of(process) == "T", what="the process has stopped")


def test_pause_searches_again_only_if_a_process_was_continued(sleeper: Process) -> None:
    searches = []

    def find() -> list[Process]:
        searches.append(read_process(sleeper.id))
        return searches[-1:]

    pause = Pause(find)
    pause.stop()
    wait_for_stop(sleeper.id)

    searches.clear()
    pause.stop()
    assert searches == []

    os.kill(sleeper.id, signal.SIGCONT)
    wait_until(lambda: state_of(sleeper.id) == "S", what="the process has continued")
    pause.stop()
    wait_for_stop(sleeper.id)

    pause.resume()
    assert state_of(sleeper.id) != "T"


def test_each_pause_begins_with_a_search(sleeper: Process) -> None:
    """The other supervisor has stopped the only process that the first pause finds."""
    os.kill(sleeper.id, signal.SIGSTOP)
    wait_for_stop(sleeper.id)
    find = Mock(return_value=[read_process(sleeper.id)])

    pause = Pause(find)
    pause.stop()
    pause.resume()
    assert state_of(sleeper.id) == "T"

    find.reset_mock()
    pause.stop()
    assert find.called


@pytest.mark.skipif(sys.platform != "linux", reason="--single-instance needs Linux")
def test_application_is_paused_until_its_lease_is_confirmed(tmp_path: Path) -> None:
    outage = tmp_path / "outage"
    command = [sys.executable, "-c", SUPERVISOR, str(outage), *SLEEPER]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as supervisor:
        assert supervisor.stdout is not None
        application = int(supervisor.stdout.readline().removeprefix(STARTED))
        try:
            outage.touch()
            wait_for_stop(application)

            outage.unlink()
            wait_until(lambda: state_of(application) == "S", what="the application has continued")
        finally:
            os.kill(application, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("victim", [0, 1], ids=["command", "guard"])
def test_lease_expires_while_one_supervisor_is_frozen(
    server: RunningServer, machines: Machines, victim: int
) -> None:
    with Proxy(server.url) as proxy:
        holder, waiter = machines.start_pair(f"{proxy.url}/?discovery=false", server.url)
        frozen = holder.processes()[victim]
        os.kill(frozen, signal.SIGSTOP)

    waiter.wait_for(STARTED)
    holder.send_signal(signal.SIGCONT)
    holder.terminate()  # otherwise the pause would last a minute
    assert holder.wait(60) == os.EX_TEMPFAIL
    assert "has not confirmed its lease" in holder.output


@pytest.mark.slow
def test_pause_reaches_new_processes_and_spares_stopped_ones(
    server: RunningServer, machines: Machines
) -> None:
    forks = "while :; do setsid sleep 0.05 & sleep 0.01; done"
    script = f"sleep 600 & kill -STOP $!; echo {STARTED} $!; {forks}"
    holder = machines.start(server.url, "sh", "-c", script)
    stopped = holder.printed_process()

    holder.send_signal(signal.SIGSTOP)
    holder.wait_for(PAUSED)
    paused = holder.processes()[2:]
    # A parent stays in state D during vfork.
    wait_until(lambda: all(state_of(p) in "DTZ" for p in paused), what="all processes are paused")
    assert set(holder.processes()[2:]) <= set(paused)

    holder.send_signal(signal.SIGCONT)
    holder.wait_for(RESUMED)
    # On a busy machine, a second, brief pause can follow.
    wait_until(
        lambda: [process for process in paused if state_of(process) == "T"] == [stopped],
        what="only the process that was stopped before is still stopped",
    )


@pytest.mark.slow
def test_shell_with_job_control_does_not_see_a_pause(machines: Machines) -> None:
    program = """
import os, subprocess, time
from pyrqlite._cli.process_tree import Pause, descendants

script = "set -m; sh -c 'echo; exec sleep 600'; echo"
shell = subprocess.Popen(["bash", "-c", script], stdout=subprocess.PIPE)
shell.stdout.readline()
for _ in range(40):
    time.sleep(0.02)
    pause = Pause(lambda: descendants(os.getpid()))
    pause.stop()
    time.sleep(0.02)
    pause.resume()
print("exit code:", shell.poll(), flush=True)
input()
"""
    machine = machines.run([sys.executable, "-c", program])
    machine.wait_for("exit code:")
    assert "exit code: None" in machine.output


@pytest.mark.slow
def test_log_filter_is_not_paused(server: RunningServer, machines: Machines) -> None:
    with Proxy(server.url) as proxy:
        url = f"{proxy.url}/?discovery=false"
        holder = machines.start(url, *SLEEPER, script="exec 2> >(cat | cat)")
        application = holder.printed_process()
        guard = read_process(read_process(application).parent).parent
        os.kill(guard, signal.SIGSTOP)

    holder.wait_for(PAUSED)  # by the command, through the filter
    wait_for_stop(application)


def test_daemon_of_an_earlier_process_is_not_killed(
    server: RunningServer, machines: Machines, tmp_path: Path
) -> None:
    """A tunnel may fork into the background only after the command has started."""
    os.mkfifo(tmp_path / "connected")
    script = "(read <../connected; (sleep 600 & echo $! >../pid); echo detached) &"
    holder = machines.start(server.url, script=script)
    holder.wait_for(STARTED)
    (tmp_path / "connected").write_text("\n")
    holder.wait_for("detached")
    daemon = int((tmp_path / "pid").read_text())

    holder.end_application(0)

    assert not has_ended(daemon)
    os.kill(daemon, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["outage", "takeover"])
def test_command_exits_if_it_may_not_signal_the_application(
    server: RunningServer, machines: Machines, event: str
) -> None:
    with Proxy(server.url) as proxy:
        words = ["run", "--single-instance", f"--database=app.db={proxy.url}/?discovery=false"]
        machine = machines.run([sys.executable, "-c", MAY_NOT_SIGNAL, *words, "--", *SLEEPER])
        machine.wait_for(STARTED)

        if event == "takeover":
            with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
                connection.execute("UPDATE _pyrqlite_instance SET holder = 'another'")
            machine.wait(60)

    assert machine.wait(60) == 1
    assert "cannot stop all" in machine.output
    assert PAUSED not in machine.output


@pytest.mark.slow
def test_process_that_cannot_be_killed_prevents_the_release(
    server: RunningServer, machines: Machines
) -> None:
    words = ["run", "--single-instance", f"--database=app.db={server.url}", "--"]
    words += ["sh", "-c", f"sleep 600 & echo {STARTED} $!"]
    machine = machines.run([sys.executable, "-c", MAY_NOT_SIGNAL, *words])

    assert machine.wait(60) == 1
    os.kill(machine.printed_process(), signal.SIGKILL)

    assert "cannot stop all" in machine.output
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        assert connection.execute("SELECT beats FROM _pyrqlite_instance").fetchall() != [(None,)]
