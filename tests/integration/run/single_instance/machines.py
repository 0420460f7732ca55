"""A simulated machine is a folder, a command in its own session, and that command's output."""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.background import Process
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


class Machine(Process):
    def __init__(self, folder: Path, command: Sequence[str]) -> None:
        folder.mkdir()
        log = folder / "output.txt"
        super().__init__(command, log, folder, stdin=subprocess.PIPE, TMPDIR=str(folder))

    def __exit__(self, *error: object) -> None:
        self.die()
        super().__exit__(*error)
        assert "OVERLAP" not in self.output

    def wait_for(self, text: str, seconds: float = 90) -> None:
        """Wait for output, which a descendant may print after the command has ended."""
        wait_until(lambda: text in self.output, what=f"{self.log} has {text!r}", seconds=seconds)

    def processes(self) -> list[int]:
        """Return the IDs of the command, the guard, and their other descendants, in this order."""
        parents = {}
        for status in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError, IndexError):
                fields = status.read_bytes().rpartition(b")")[2].split()
                parents[int(status.parent.name)] = int(fields[1])

        found = [self.pid]
        for process in found:
            found += [child for child, parent in parents.items() if parent == process]
        return found

    def printed_process(self) -> int:
        """Return the process ID that the application has printed after STARTED."""
        self.wait_for(STARTED)
        return int(self.output.partition(STARTED)[2].split()[0])

    def die(self) -> None:
        """Kill all processes, without letting any of them react."""
        if self.poll() is None:
            processes = self.processes()
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for process in processes:
                    with suppress(ProcessLookupError):
                        os.kill(process, number)

    def end_application(self, exit_code: int) -> None:
        self.communicate(f"{exit_code}\n", timeout=90)


class Machines(ExitStack):
    """Starts machines, and at the end kills them and checks that no two instances overlapped."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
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
        return self.enter_context(Machine(self._folder / f"machine-{self._count}", command))

    def start_pair(self, url: str, waiters_url: str | None = None) -> tuple[Machine, Machine]:
        """Return a machine that runs the application, and one that waits."""
        holder = self.start(url)
        holder.wait_for(STARTED)
        waiter = self.start(waiters_url or url)
        waiter.wait_for(WAITING)
        return holder, waiter
