"""Nodes are killed, restarted and wiped while other processes read their files and write.

LOCAL_STORM=120 in the environment makes it last two minutes.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import pyrqlite
from tests.determinism.nodes import snapshot
from tests.local_reads.worker import ACCOUNTS, SCHEMA
from tests.support.rqlited import RqlitedCluster, RqlitedError, RqlitedNode
from tests.support.servers import ClusterFactory

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SECONDS = float(os.environ.get("LOCAL_STORM", "6"))


def hurt(cluster: RqlitedCluster, node: RqlitedNode, kind: str) -> None:
    """End a node, and start it again: with its data, or without, so that it loads those of the leader."""
    if kind == "terminate":
        node.terminate()
    else:
        node.kill()
    if kind == "wipe":
        node.join = tuple(other.raft_address for other in cluster.nodes if other is not node)
        shutil.rmtree(node.directory / "data")
    node.restart()
    cluster.wait_ready()


@pytest.mark.cluster
def test_storm(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory()
    urls = "http://" + ",".join(node.http_address for node in cluster.nodes)
    connection = pyrqlite.connect(urls, autocommit=True)
    connection.executescript(SCHEMA)
    accounts = [(number, "x" * 500) for number in range(ACCOUNTS)]
    connection.executemany("INSERT INTO account VALUES (?, 1, 0, ?)", accounts)
    workers = [
        subprocess.Popen(
            [
                *(sys.executable, "-m", "tests.local_reads.worker", urls),
                *(str(node.directory / "data" / "db.sqlite"), str(number), str(SECONDS)),
                "local",
            ],
            cwd=ROOT,
            stdout=subprocess.PIPE,
        )
        for number, node in enumerate(cluster.nodes, 1)
    ]
    chance, done, snapshots, refused = random.Random(1), list[str](), 0, 0
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        time.sleep(chance.random())
        for node in cluster.nodes:
            try:
                snapshot(node)
                snapshots += 1
            except RqlitedError:
                refused += 1
        kind = ("kill", "wipe", "terminate")[len(done) % 3]
        hurt(cluster, chance.choice(cluster.nodes), kind)
        done.append(kind)
    outputs = [worker.communicate()[0] for worker in workers]
    assert [worker.returncode for worker in workers] == [0, 0, 0]
    seen = [json.loads(output) for output in outputs]
    print(done, snapshots, refused, *seen, sep="\n")
    for each in seen:
        assert each["own write missing"] == each["back in time"] == each["torn"] == 0
        assert each["from the file"]
    assert snapshots
    [(count,)] = connection.execute("SELECT n FROM counter WHERE id = 0", level="strong").fetchall()
    assert count == sum(each["increments"] for each in seen)
    connection.close()
