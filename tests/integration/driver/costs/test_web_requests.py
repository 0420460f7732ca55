"""With a replica and a second worker, a write request sends a lock, a reservation and a commit."""

import sys
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from tests import ROOT

LOCK = RESERVE = "/db/request"
COMMIT = "/db/execute"
EXPECTED = {
    "parent_with_children": [RESERVE, COMMIT],
    "checkout": [LOCK, RESERVE, COMMIT],
    "admin_add": [LOCK, RESERVE, COMMIT],
    "admin_change": [LOCK, RESERVE, COMMIT],
}


def start(url: str, replica: Path) -> Popen[str]:
    command = [sys.executable, "-m", "tests.integration.driver.costs.web_worker", url, str(replica)]
    return Popen(command, stdin=PIPE, stdout=PIPE, text=True, cwd=ROOT)


def call(worker: Popen[str], name: str) -> list[str]:
    assert worker.stdout is not None
    print(name, file=worker.stdin, flush=True)
    line: str = worker.stdout.readline()
    assert line, "the worker has exited"
    return line.split()


@pytest.mark.slow
def test_workers_that_take_turns(url: str, tmp_path: Path) -> None:
    with start(url, tmp_path / "one.db") as one, start(url, tmp_path / "other.db") as other:
        call(one, "create")
        call(one, "log_in")
        call(other, "log_in")
        for name, expected in EXPECTED.items():
            sent = [call(worker, name) for worker in [one, other] * 4]
            assert sent[-2:] == [expected, expected], name
