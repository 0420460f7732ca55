"""RETURNING capture triggers leave all nodes identical, even after a log replay."""

import pytest

from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import MAX_BYTES
from pyrqlite.admin import verify
from tests.integration.driver.determinism.workload import connect_to_cluster
from tests.support.captured_rows import CAPTURED, SCHEMA, result_of
from tests.support.node_contents import (
    differing_tables,
    execute,
    replay,
    rows,
    wait_for_replication,
)
from tests.support.rqlited import RqlitedCluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning"),
]


def test_all_nodes_agree(uneven_cluster: RqlitedCluster) -> None:
    too_large = f"UPDATE item SET b = zeroblob({MAX_BYTES}) WHERE id = 2 RETURNING b"
    with connect_to_cluster(uneven_cluster, autocommit=True) as connection:
        connection.executescript(SCHEMA)
        for text in [*CAPTURED, too_large, "UPDATE page SET edits = 777 RETURNING edits"]:
            result_of(connection, text)
    wait_for_replication(uneven_cluster)
    replay(uneven_cluster, uneven_cluster.followers()[:1])
    assert differing_tables(uneven_cluster) == set()
    assert verify(uneven_cluster.leader().url).equal
    for node in uneven_cluster.nodes:
        assert rows(node, f"SELECT 1 FROM {IDEMPOTENCY_KEYS} WHERE counts LIKE '%[777]'") == [(1,)]


def test_verify_ignores_the_stored_rows(uneven_cluster: RqlitedCluster) -> None:
    """The order of captured rows depends on the node's query plan. The file path simulates that."""
    with connect_to_cluster(uneven_cluster, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
    execute(
        uneven_cluster,
        f"UPDATE {IDEMPOTENCY_KEYS} SET counts = (SELECT file FROM pragma_database_list)",
    )
    wait_for_replication(uneven_cluster)
    stored = {
        rows(node, f"SELECT counts FROM {IDEMPOTENCY_KEYS}")[0] for node in uneven_cluster.nodes
    }
    assert len(stored) == len(uneven_cluster.nodes)
    assert verify(uneven_cluster.leader().url).equal
