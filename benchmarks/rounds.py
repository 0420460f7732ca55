"""Time the clients in interleaved rounds, so that machine and server load affect them equally."""

import json
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any

from benchmarks.cases import Case
from benchmarks.environments import python_for
from benchmarks.subjects import ROOT, SUBJECTS, Subject

# Put the repository last on sys.path, so that it does not shadow pyrqlite 2.x.
_BOOT = (
    "import sys; sys.path.append(sys.argv[1]); "
    "from benchmarks.worker import main; main(*sys.argv[2:])"
)
_STOP_SECONDS = 10

Samples = dict[str, dict[str, list[float]]]
"""Seconds per operation, by case and worker. Samples at the same index come from the same turn."""


class WorkerError(Exception):
    """A worker process exited unexpectedly. See its output on stderr."""


class Worker:
    """A child process that runs one client. `target` is a server URL or a `file:` URI."""

    def __init__(self, subject: str, target: str) -> None:
        self.subject: Subject = SUBJECTS[subject]
        self.name = subject
        command = [str(python_for(self.subject)), "-I", "-c", _BOOT, str(ROOT), subject, target]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.version = str(self._read_response())

    def call(self, *command: object) -> Any:
        """Send a command to the worker and return its response."""
        assert self._process.stdin is not None
        print(*command, file=self._process.stdin, flush=True)
        return self._read_response()

    def operations(self, case: Case) -> int:
        """Return the number of operations per timing for `case`."""
        return self.subject.fewer.get(case.name, case.operations)

    def _read_response(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise WorkerError(f"the {self.name} worker exited unexpectedly")
        return json.loads(line)

    def __enter__(self) -> Worker:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self._process.communicate(timeout=_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def check(workers: Sequence[Worker], cases: Iterable[Case]) -> Iterator[tuple[Worker, str]]:
    """Run each case once and yield (worker, description) for wrong results. Also a warm-up."""
    for case in cases:
        for worker in workers:
            for note in worker.call("check", case.name, worker.operations(case)):
                yield worker, f"{case.name}: {note}"


def measure(workers: Sequence[Worker], cases: Sequence[Case], rounds: int) -> Samples:
    """Time every case with every worker, in short turns with a rotating worker order."""
    samples: Samples = {case.name: {worker.name: [] for worker in workers} for case in cases}
    for number in range(rounds):
        if sys.stderr.isatty():
            print(f"\rround {number + 1} of {rounds} ", end="", file=sys.stderr, flush=True)
        for case in cases:
            for turn in range(number * case.turns, (number + 1) * case.turns):
                for worker in order(workers, turn):
                    count = worker.operations(case)
                    seconds = worker.call("run", case.name, count)
                    samples[case.name][worker.name].append(seconds / count)
    return samples


def order(workers: Sequence[Worker], turn: int) -> list[Worker]:
    """Return the worker order for a turn, rotating and reversing it to cancel ordering effects."""
    start = turn // 2 % len(workers)
    rotated = [*workers[start:], *workers[:start]]
    return rotated if turn % 2 == 0 else rotated[::-1]


def versions(workers: Iterable[Worker]) -> Mapping[str, str]:
    """Return the client library versions, keyed by worker name."""
    return {worker.name: worker.version for worker in workers}
