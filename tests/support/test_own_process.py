"""A test in its own process fails if it exceeds a limit."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

PROGRAM = """
import signal, pytest
from tests.support import own_process
own_process.TIMEOUT = {timeout}

@pytest.mark.own_process
def test():
    {statement}
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize(
    ("statement", "timeout", "error"),
    [("bytes(own_process.MAX_BYTES)", 60, "MemoryError"), ("signal.pause()", 0, "timed out")],
    ids=["memory", "time"],
)
def test_limits(tmp_path: Path, statement: str, timeout: int, error: str) -> None:
    (tmp_path / "test_limit.py").write_text(PROGRAM.format(statement=statement, timeout=timeout))
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_PLUGINS": "tests.support.own_process",
    }
    done = subprocess.run(
        [sys.executable, "-m", "pytest"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert error in done.stdout
