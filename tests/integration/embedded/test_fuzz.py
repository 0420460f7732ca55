"""Run the fuzzer against the embedded server for a few seconds."""

import sys

import pytest

from tests.integration.embedded.fuzzer import fuzz

# The server limits the results of each request, but not their sum. With the usual limit of 256 MiB,
# scheduling would decide the peak.
MAX_RESULT = 8 * 2**20


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads the memory of a process from /proc")
def test_server_survives_fuzzing() -> None:
    report = fuzz(seconds=3, seed=1, connections=8, max_result=MAX_RESULT)
    assert report.requests > 0
    assert report.attacked
    assert report.memory < 400e6, str(report)
