"""After a host name has moved to another cluster, no search of the old cluster is shared."""

from contextlib import closing

import pytest

from pyrqlite._transport.sans_io import Flow, Sleep
from tests.support.fake_cluster import make_cluster

pytestmark = pytest.mark.main


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["search", "watch", "successor"])
def test_running_search_is_forgotten(name: str) -> None:
    def slow_search() -> Flow[None]:
        yield Sleep(1)

    cluster = make_cluster()
    with closing(getattr(cluster, name).run(slow_search)) as flow:
        next(flow)
        assert getattr(cluster, name).is_running

        cluster.move(cluster.names, {})

        assert not getattr(cluster, name).is_running


def test_distance_to_the_old_cluster_is_forgotten() -> None:
    cluster = make_cluster()
    cluster.record_round_trip(0.001)

    cluster.move(cluster.names, {})
    cluster.record_round_trip(0.5)

    assert cluster.probe_seconds == 2
