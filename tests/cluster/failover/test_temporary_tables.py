"""TEMP tables live on the client, so they survive node failures."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_temp_tables_survive_failover(cluster: RqlitedCluster) -> None:
    with closing(pyrqlite.connect(host=",".join(cluster.hosts))) as connection:
        connection.executescript(
            "DROP TABLE IF EXISTS page; CREATE TABLE page (id INT PRIMARY KEY);"
            "INSERT INTO page VALUES (1), (2), (3)"
        )
        connection.execute("CREATE TEMP TABLE doomed AS SELECT * FROM page WHERE id < 3")
        cluster.leader().kill()
        assert connection.execute("DELETE FROM page WHERE id IN doomed").rowcount == 2
        connection.commit()
        assert connection.execute(
            "SELECT * FROM page UNION ALL SELECT count(*) FROM doomed"
        ).fetchall() == [(3,), (2,)]
