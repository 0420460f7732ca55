"""RETURNING capture triggers leave all nodes identical, even after a log replay."""

from __future__ import annotations

import pytest

from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import MAX_BYTES
from pyrqlite.admin import verify
from tests.determinism.nodes import differing_tables, execute, replay, rows, wait_for_replication
from tests.determinism.workload import connected
from tests.exactly_once.test_captured_rows_match_sqlite import CAPTURED, SCHEMA, result_of
from tests.support.rqlited import RqlitedCluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning"),
]


def test_all_nodes_agree(uneven: RqlitedCluster) -> None:
    too_large = f"UPDATE item SET b = zeroblob({MAX_BYTES}) WHERE id = 2 RETURNING b"
    with connected(uneven, autocommit=True) as connection:
        connection.executescript(SCHEMA)
        for text in [*CAPTURED, too_large, "UPDATE page SET edits = 777 RETURNING edits"]:
            result_of(connection, text)
    wait_for_replication(uneven)
    replay(uneven, uneven.followers()[:1])
    assert differing_tables(uneven) == set()
    assert verify(uneven.leader().url).equal
    for node in uneven.nodes:
        assert rows(node, f"SELECT 1 FROM {IDEMPOTENCY_KEYS} WHERE counts LIKE '%[777]'") == [(1,)]


def test_verify_ignores_the_stored_rows(uneven: RqlitedCluster) -> None:
    """The order of captured rows depends on the node's query plan. The file path simulates that."""
    with connected(uneven, autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
    execute(
        uneven, f"UPDATE {IDEMPOTENCY_KEYS} SET counts = (SELECT file FROM pragma_database_list)"
    )
    wait_for_replication(uneven)
    stored = {rows(node, f"SELECT counts FROM {IDEMPOTENCY_KEYS}")[0] for node in uneven.nodes}
    assert len(stored) == len(uneven.nodes)
    assert verify(uneven.leader().url).equal
