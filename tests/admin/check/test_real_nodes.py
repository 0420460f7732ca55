"""`check` on a real cluster whose nodes fail one at a time."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyrqlite.admin import check
from pyrqlite.admin._diagnosis.server_assumptions import BEHAVIOURS
from pyrqlite.local_cluster import LocalCluster
from tests.admin.check.staged import kinds
from tests.support.rqlited import running_cluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def test_local_cluster_has_no_finding() -> None:
    with LocalCluster(flags=["-fk"]) as cluster:
        diagnosis = check(cluster.url)
    assert (diagnosis.findings, len(diagnosis.probes)) == ((), len(BEHAVIOURS))


def test_nodes_that_differ_and_fail(rqlited_binary: Path, tmp_path: Path) -> None:
    flags = ("-fk", "-auto-optimize-int=1h", "-auto-vacuum-int=1h")
    with running_cluster(rqlited_binary, tmp_path, per_node={2: flags}) as cluster:
        leader, (first, second) = cluster.leader(), cluster.followers()
        found = kinds(check(leader.url))
        assert found == {"foreign-keys": True, "optimize": False, "vacuum": False}
        first.suspend()
        assert "down" in kinds(check(leader.url, wait=2))
        second.kill()
        wait_until(lambda: "leader" in kinds(check(leader.url, wait=2)), what="no leader")
