"""A Django banking application under gunicorn stays consistent through a series of faults."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT
from tests.cluster.failover import machines
from tests.support.reverse_proxies import needs_haproxy


@pytest.mark.slow
@pytest.mark.cluster
@needs_haproxy
@pytest.mark.usefixtures("rqlited_binary")
def test_one_round_of_all_faults(tmp_path: Path) -> None:
    pytest.importorskip("gunicorn")
    pytest.importorskip("psutil")
    if reason := machines.find_obstacle():
        pytest.skip(reason)
    options = ["--rounds=1", "--fault-seconds=5", f"--logs={tmp_path}"]
    subprocess.run(
        [sys.executable, "-m", "tests.cluster.failover.endurance", *options], cwd=ROOT, check=True
    )
