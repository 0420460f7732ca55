"""A simulated machine is a folder, a command in its own session, and that command's output."""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.rqlited import wait_until

# The application and a child in another session hold a lock on a file that all machines share. A
# second instance that starts before both have ended or paused therefore prints OVERLAP.
APPLICATION = """
import fcntl, os, sqlite3, subprocess, sys
from contextlib import suppress

lock = open("../instance.lock", "a+")
try:
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    lock.seek(0)
    for process in lock.read().split()[-2:]:
        with suppress(OSError), open(f"/proc/{process}/stat") as status:
            if status.read().rpartition(")")[2].split()[0] not in "TZ":
                print("OVERLAP", flush=True)

has_file = os.path.exists("app.db")
sqlite3.connect("app.db").execute("CREATE TABLE IF NOT EXISTS t (a)")
child = subprocess.Popen(["sleep", "600"], start_new_session=True, pass_fds=[lock.fileno()])
print(os.getpid(), child.pid, file=lock, flush=True)
print(f"started with a file: {has_file}", flush=True)
sys.exit(int(input()))
"""
STARTED = "started with"
WAITING = "may be running the application"
PAUSED = "paused the application"
RESUMED = "resumed the application"


def state_of(process: int) -> str:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return "Z"


def has_ended(process: int) -> bool:
    return state_of(process) == "Z"


class Machine:
    def __init__(self, folder: Path, command: Sequence[str]) -> None:
        folder.mkdir()
        self._log = folder / "output.txt"
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                command,
                cwd=folder,
                env={**os.environ, "TMPDIR": str(folder)},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        return self._log.read_text()

    def wait_for(self, text: str) -> None:
        wait_until(lambda: text in self.output, what=f"{self._log} has {text!r}", seconds=90)

    def processes(self) -> list[int]:
        """Return the IDs of the command, the guard, and their other descendants, in this order."""
        parents = {}
        for status in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError, IndexError):
                fields = status.read_bytes().rpartition(b")")[2].split()
                parents[int(status.parent.name)] = int(fields[1])

        found = [self.process.pid]
        for process in found:
            found += [child for child, parent in parents.items() if parent == process]
        return found

    def printed_process(self) -> int:
        """Return the process ID that the application has printed after STARTED."""
        self.wait_for(STARTED)
        return int(self.output.partition(STARTED)[2].split()[0])

    def die(self) -> None:
        """Kill all processes, without letting any of them react."""
        if self.process.poll() is None:
            processes = self.processes()
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for process in processes:
                    with suppress(ProcessLookupError):
                        os.kill(process, number)

    def end_application(self, exit_code: int) -> None:
        self.process.communicate(f"{exit_code}\n", timeout=90)


class Machines:
    """Starts machines, and at the end kills them and checks that no two instances overlapped."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        self._count = 0

    def start(self, url: str, *program: str, script: str | None = None) -> Machine:
        """Start the command for `program`, by default for APPLICATION.

        With a `script`, a shell runs that first, and then execs the command.
        """
        command = [sys.executable, "-m", "pyrqlite", "run", "--single-instance"]
        command += ["--database", f"app.db={url}", "--"]
        command += program or [sys.executable, "-c", APPLICATION]
        if script is not None:
            command = ["bash", "-c", f'{script}\nexec "$@"', "bash", *command]
        return self.run(command)

    def run(self, command: Sequence[str]) -> Machine:
        self._count += 1
        machine = Machine(self._folder / f"machine-{self._count}", command)
        self._stack.enter_context(machine.process)
        self._stack.callback(_assert_no_overlap, machine)
        self._stack.callback(machine.die)
        return machine

    def start_pair(self, url: str, waiters_url: str | None = None) -> tuple[Machine, Machine]:
        """Return a machine that runs the application, and one that waits."""
        holder = self.start(url)
        holder.wait_for(STARTED)
        waiter = self.start(waiters_url or url)
        waiter.wait_for(WAITING)
        return holder, waiter


def _assert_no_overlap(machine: Machine) -> None:
    assert "OVERLAP" not in machine.output
