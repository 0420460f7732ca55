"""Raft entries and memory used to store log lines."""

import json
import re
import socket
import time
import urllib.request
from pathlib import Path

import pytest

from logs.generate import line
from pyrqlite.local_cluster import LocalCluster, find_rqlited

from .test_logs import running

LINES = 100_000
CHILDREN = Path("/proc/thread-self/children")


def raft_entries(url: str) -> int:
    with urllib.request.urlopen(f"{url}/status", timeout=20) as response:
        return int(json.load(response)["store"]["raft"]["last_log_index"])


def wait_until_stored(page: str, count: int) -> None:
    deadline = time.monotonic() + 60
    while True:
        with urllib.request.urlopen(f"{page}/metrics", timeout=20) as response:
            if b"logs_stored_lines_total %d\n" % count in response.read():
                return
        if time.monotonic() > deadline:
            raise TimeoutError("the lines were not stored")
        time.sleep(0.5)


@pytest.mark.slow
@pytest.mark.skipif(
    find_rqlited() is None or not CHILDREN.exists(), reason="needs rqlited and Linux"
)
def test_raft_entries_and_memory(tmp_path: Path) -> None:
    lines = b"".join(line() for _ in range(LINES))
    with (
        LocalCluster(1, flags=["-raft-snap", "64"]) as cluster,
        running(tmp_path, cluster.url) as (_, port, page),
        socket.create_connection(("127.0.0.1", port)) as sender,
    ):
        collector = CHILDREN.read_text().split()[-1]
        before = raft_entries(cluster.url)
        sender.sendall(lines)
        wait_until_stored(page, LINES)
        entries = raft_entries(cluster.url) - before
        (peak,) = re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{collector}/status").read_text())
    assert 0 < entries < LINES / 1000
    assert int(peak) < 200_000
