"""Run the fuzzer against the embedded server for a few seconds."""

from __future__ import annotations

import sys

import pytest

from tests.embedded.fuzzer import fuzz


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads the memory of a process from /proc")
def test_server_survives_fuzzing() -> None:
    report = fuzz(seconds=3, seed=1, connections=8)
    assert report.requests > 0
    assert report.attacked
    assert report.memory < 400e6, report
