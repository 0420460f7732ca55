"""Random histories keep the nodes running, and have SQLite's rows or a clear error.

The `fatal_codes` fixture fails a test on the embedded server if rqlited would have exited.
`PYRQLITE_SEEDS=1000-2000` chooses the seeds of the slow tests.
"""

import os
import random
from collections import Counter
from functools import partial

import pytest

from pyrqlite.admin import verify
from tests.integration.driver.full_text.histories import History
from tests.support.clients import connection_factory
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.proxy import APPLY, DRY_RUN, Proxy, drop_response, forward
from tests.support.rqlited import NodeOptions
from tests.support.servers import reset_server

SLOW_SEEDS = range(*map(int, os.environ.get("PYRQLITE_SEEDS", "100-160").split("-")))


def run_histories(url, seeds):
    outcomes = Counter()
    for seed in seeds:
        reset_server(url)
        io_mode = ASYNCIO if seed % 4 == 3 else SYNC
        History(seed, connection_factory(url, [], io_mode), outcomes).run()
    return outcomes


def test_histories(server):
    outcomes = run_histories(server.url, range(24))

    assert outcomes["equal"] > 200
    assert outcomes["stale"] > 5
    assert outcomes["conflict"] > 0


@pytest.mark.slow
def test_more_histories(fk_server):
    assert run_histories(fk_server, SLOW_SEEDS)["stale"]


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.parametrize("has_keys", [False, True], ids=["keys_off", "keys_on"])
def test_three_nodes_stay_up_and_equal(cluster_factory, tmp_path, has_keys):
    cluster = cluster_factory(3, NodeOptions(foreign_keys=has_keys, raft_timeout="3s"))
    outcomes = Counter()

    for seed in SLOW_SEEDS[has_keys::2]:
        url = cluster.leader().url
        reset_server(url)
        chance = random.Random(seed)
        acts = {
            step: chance.choices([forward, drop_response], [4, 1], k=30)
            for step in (APPLY, DRY_RUN)
        }
        with Proxy(url, acts) as proxy:
            connect = connection_factory(proxy.url if seed % 3 == 1 else url, [])
            if seed % 3 == 2:
                connect = partial(_with_replica, connect, tmp_path / f"{seed}.db")
            History(seed, connect, outcomes).run()

        assert all(node.running for node in cluster.nodes), seed
        report = verify(url)
        assert report.equal, (seed, str(report))

    print(outcomes)
    assert outcomes["stale"]


def _with_replica(connect, path, process=0, **options):
    if process:
        return connect(process=process, **options)

    connection = connect(replica=path, **options)
    connection.admin.track()
    return connection
