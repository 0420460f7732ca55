"""Run the fuzzer against the embedded server for a few seconds, times `PYRQLITE_EXAMPLES`."""

import sys
from pathlib import Path

import pytest

from tests.integration.embedded.fuzzer import fuzz
from tests.support.properties import SCALE

# The server limits the results of each request, but not their sum. With the usual limit of 256 MiB,
# scheduling would decide the peak.
MAX_RESULT = 8 * 2**20


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads the memory of a process from /proc")
def test_server_survives_fuzzing(tmp_path: Path) -> None:
    report = fuzz(tmp_path, seconds=3 * SCALE, seed=1, connections=8, max_result=MAX_RESULT)
    assert report.hostile_requests > 0
    assert report.normal_reads > 0
    assert report.memory < 400e6, str(report)
