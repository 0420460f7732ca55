"""Group commits are serializable and applied exactly once during firewall partitions."""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT
from tests.cluster.failover.firewall.workload import anomalies
from tests.cluster.failover.machines import UNSHARE, find_obstacle

# Not every kernel lets `ss` kill a socket.
PROBE = """
import socket, subprocess
with socket.create_server(("", 4001)):
    subprocess.run("ss -Hlt --kill | grep 4001", shell=True, check=True)
"""


def has_firewall() -> bool:
    command = [*UNSHARE, sys.executable, "-Sc", PROBE]
    return not find_obstacle() and subprocess.run(command, capture_output=True).returncode == 0


pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.skipif(not has_firewall(), reason="needs root, iptables and ss --kill"),
]


def find_anomalies(binary: Path, folder: Path, *flags: str) -> list[str]:
    program = [sys.executable, "-m", "tests.cluster.failover.firewall"]
    subprocess.run([*program, binary, folder, *flags], cwd=ROOT, check=True)
    return list(anomalies(*pickle.loads((folder / "history.pickle").read_bytes())))


@pytest.mark.parametrize("flags", [[], ["--fk"]], ids=["without -fk", "with -fk"])
def test_partitions_cause_no_anomaly(
    rqlited_binary: Path, tmp_path: Path, flags: list[str]
) -> None:
    assert find_anomalies(rqlited_binary, tmp_path, *flags) == []


def test_a_driver_that_repeats_writes_is_noticed(rqlited_binary: Path, tmp_path: Path) -> None:
    found = find_anomalies(rqlited_binary, tmp_path, "--broken")
    assert any(line.startswith("applied twice") for line in found)
