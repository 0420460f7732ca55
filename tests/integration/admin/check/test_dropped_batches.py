"""`check` reports the queued writes that a node has dropped."""

import pytest

from pyrqlite.admin import check
from tests.integration.admin.staged import kinds
from tests.support.plain_http import post
from tests.support.rqlited import wait_until
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


@pytest.mark.since(10, 4, reason="an older node retries without a limit")
def test_batch_without_a_leader(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory()
    leader = cluster.leader()
    follower, other = cluster.followers()
    post(leader.url, "/db/execute", ["CREATE TABLE visit (page)"])
    assert kinds(check(follower.url, probes=False)) == {}

    leader.kill()
    other.kill()
    post(follower.url, "/db/execute?queue&noleader", ["INSERT INTO visit VALUES (1)"])
    wait_until(lambda: "retry limit" in follower.log, what="the batch is dropped")
    cluster.revive()

    findings = check(follower.url, probes=False).findings
    [finding] = [finding for finding in findings if finding.kind == "dropped"]
    assert f"1 on node {follower.raft_address}" in finding.problem
    assert not finding.is_error
