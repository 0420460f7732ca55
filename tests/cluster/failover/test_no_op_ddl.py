"""A deposed leader never confirms that DDL with IF NOT EXISTS would change nothing."""

import pytest

from tests.support.clients import Connect, query
from tests.support.proxy import READ, Proxy, forward, wrap_action
from tests.support.rqlited import RqlitedCluster
from tests.support.servers import ClusterFactory

ENSURE = "CREATE TABLE IF NOT EXISTS visit (page)"


@pytest.mark.slow
def test_leader_changes_during_the_read(
    cluster_factory: ClusterFactory, connect_autocommit: Connect
) -> None:
    cluster = cluster_factory()
    leader = cluster.leader()
    followers = RqlitedCluster(cluster.followers())

    def drop_on_a_new_leader() -> None:
        leader.suspend()
        followers.leader().send("POST", "/db/execute", b'["DROP TABLE visit"]')
        leader.resume()

    with Proxy(leader.url) as proxy:
        client = connect_autocommit(proxy.url, level="none")
        client.execute(ENSURE)
        client.execute("INSERT INTO visit VALUES ('/')")

        proxy.script(READ, wrap_action(drop_on_a_new_leader, forward, lambda: None))
        client.execute(ENSURE)
        assert proxy.unused() == []

    reader = connect_autocommit(cluster.leader().url, level="strong")
    assert query(reader, "SELECT * FROM visit") == []
