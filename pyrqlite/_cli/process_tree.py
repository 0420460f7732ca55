"""Find, pause and kill a process's descendants, including those in other sessions."""

import os
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

# The longest wait for parents to stop. During vfork, one cannot.
_PARENT_SECONDS = 0.25
# States from proc(5).
_STOPPED = b"T"
_ZOMBIE = b"Z"
# With these, a process that was sent SIGSTOP cannot have run since: it is stopped, held by a
# debugger, inside a system call such as vfork, or has ended.
_HALTED = (_STOPPED, b"t", b"D", _ZOMBIE)


@dataclass(frozen=True, slots=True)
class Process:
    """A process as `/proc` has shown it. A later process that reuses its ID is not equal to it."""

    id: int
    started_at: int
    parent: int = field(compare=False)
    state: bytes = field(compare=False)


def read_process(process_id: int) -> Process | None:
    """Return a process, or None if it has gone or `/proc` hides it."""
    try:
        with open(f"/proc/{process_id}/stat", "rb", buffering=0) as file:
            status = file.read(1024)
    except OSError:
        return None

    # The name in parentheses may contain anything. The third field of proc(5) follows it.
    fields = status.rpartition(b")")[2].split(maxsplit=20)
    if not fields:
        return None
    return Process(process_id, started_at=int(fields[19]), parent=int(fields[1]), state=fields[0])


def descendants(root: int, unrelated: Container[Process] = ()) -> list[Process]:
    """Return the children that are not `unrelated` and their descendants, each after its parent.

    This reads all of the machine's processes.
    """
    by_parent = defaultdict(list)
    for name in filter(str.isdigit, os.listdir("/proc")):
        if process := read_process(int(name)):
            by_parent[process.parent].append(process)

    found = [child for child in by_parent.pop(root, []) if child not in unrelated]
    for process in found:
        found += by_parent.pop(process.id, [])
    return found


def send_signal(processes: Iterable[Process], number: int) -> list[Process]:
    """Signal each process. Return those that refuse it and have not ended, as another user's do."""
    refused = []
    for process in processes:
        try:
            with suppress(ProcessLookupError):
                os.kill(process.id, number)
        except PermissionError:
            if process.state != _ZOMBIE:
                refused.append(process)
    return refused


def kill(processes: Sequence[Process]) -> bool:
    """Kill a result of `descendants`. Return False if it has nothing more that can be killed."""
    # A running parent would react to its child's death. But the kernel continues a stopped process
    # whose group has lost its parent.
    running = [process for process in processes if process.state != _STOPPED]
    stopped = [process for process in reversed(processes) if process.state == _STOPPED]
    return len(send_signal([*running, *stopped], signal.SIGKILL)) < len(processes)


class Pause:
    """Stops processes, and later continues them. It leaves alone those that were already stopped.

    Parents stop first and continue last, so a shell never sees that its job has stopped.

    Args:
        find: Returns the processes, each after its parent.
    """

    def __init__(self, find: Callable[[], list[Process]]) -> None:
        self._find = find
        self._found: list[Process] = []
        self._stopped: set[Process] = set()

    @property
    def is_active(self) -> bool:
        """Whether `resume` has anything to continue."""
        return bool(self._stopped)

    def stop(self) -> bool:
        """Stop the processes, and return False if one of them refuses the signal.

        Call this repeatedly, in case another program continues one.
        """
        # Halted processes start no others, so a long pause need not search the whole machine.
        if self._found and all(map(_is_halted, self._found)):
            return True

        while True:
            self._found = self._find()
            running = [process for process in self._found if process.state != _STOPPED]
            parents = {process.parent for process in running}
            deadline = time.monotonic() + _PARENT_SECONDS
            for process in running:
                if send_signal([process], signal.SIGSTOP):
                    return False

                # Until the signal takes effect, a pending `waitpid` can report a child's stop.
                while process.id in parents and _is_stopping(process, deadline):
                    time.sleep(0.001)

            # A process may have forked before it got the signal.
            if self._stopped.issuperset(running):
                return True
            self._stopped.update(running)

    def resume(self) -> None:
        """Continue the processes that `stop` has stopped, if any."""
        if self._stopped:
            stopped = [process for process in self._find() if process in self._stopped]
            send_signal(reversed(stopped), signal.SIGCONT)

        self._found = []
        self._stopped.clear()


def _is_halted(process: Process) -> bool:
    current = read_process(process.id)
    return current is not None and current == process and current.state in _HALTED


def _is_stopping(process: Process, deadline: float) -> bool:
    current = read_process(process.id)
    return current is not None and current.state != _STOPPED and time.monotonic() < deadline
