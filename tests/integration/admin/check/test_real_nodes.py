"""`check` on a real cluster whose nodes fail one at a time."""

from pathlib import Path

import pytest

from pyrqlite._cli import main
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis.server_assumptions import BEHAVIOURS
from pyrqlite.local_cluster import LocalCluster
from tests.integration.admin.staged import kinds
from tests.support.plain_http import post
from tests.support.rqlited import running_cluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def test_local_cluster_has_no_finding() -> None:
    with LocalCluster(flags=["-fk"]) as cluster:
        diagnosis = check(cluster.url)
    assert (diagnosis.findings, len(diagnosis.probes)) == ((), len(BEHAVIOURS))


def test_nodes_that_differ_and_fail(rqlited_binary: Path, tmp_path: Path) -> None:
    with running_cluster(rqlited_binary, tmp_path, per_node={2: ("-fk",)}) as cluster:
        leader, (first, second) = cluster.leader(), cluster.followers()
        assert kinds(check(leader.url)) == {"foreign-keys": True}
        first.suspend()
        assert "down" in kinds(check(leader.url, wait=2))
        second.kill()
        wait_until(lambda: "leader" in kinds(check(leader.url, wait=2)), what="no leader")


@pytest.mark.before(10, 11, reason="newer servers send their VACUUM through the log")
def test_automatic_vacuum_is_advice(rqlited_binary: Path, tmp_path: Path) -> None:
    with running_cluster(
        rqlited_binary, tmp_path, per_node={2: ("-auto-vacuum-int=1h",)}
    ) as cluster:
        assert kinds(check(cluster.leader().url)) == {"vacuum": False}


@pytest.mark.parametrize("fk", [True, False])
def test_remedy_for_changed_foreign_keys(rqlited_binary: Path, tmp_path: Path, fk: bool) -> None:
    flags = dict.fromkeys(range(3), ("-fk",) if fk else ())
    with running_cluster(rqlited_binary, tmp_path, per_node=flags) as cluster:
        url, (first, second) = cluster.leader().url, cluster.followers()
        schema = (
            "CREATE TABLE shelf (id INTEGER PRIMARY KEY); CREATE TABLE book (s REFERENCES shelf)"
        )
        post(url, "/db/execute", [f"PRAGMA foreign_keys = {not fk}", schema])
        assert [finding.kind for finding in check(url).errors] == ["foreign-keys"]
        for node in (first, second):
            node.send("POST", "/snapshot")
        post(url, "/db/execute", ["INSERT INTO book VALUES (99)"])
        first.kill()
        first.restart()
        assert main(["verify", url]) == 1

        copy = str(tmp_path / "copy.db")
        assert main(["backup", url, copy]) == 0
        assert main(["load", url, copy, "--yes"]) == 0
        second.kill()
        second.restart()
        (result,) = post(url, "/db/execute", ["INSERT INTO book VALUES (98)"])["results"]
        assert ("error" in result) is fk
        # The leader can still list a node as unreachable just after its restart.
        wait_until(lambda: not check(url).errors, what="a healthy cluster")
        assert main(["verify", url]) == 0
