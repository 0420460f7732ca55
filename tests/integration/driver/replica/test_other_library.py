"""An application may look into its replica's file with `sqlite3`."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.clients import query
from tests.support.replica_sites import ROWS, Site, from_replica


@pytest.mark.slow
def test_replica_survives_a_look_with_sqlite3(any_site: Site) -> None:
    """Closing that connection deletes the WAL, because it cannot see this process's locks."""
    connection, _ = any_site.warm()
    for n in (1, 2):
        with closing(sqlite3.connect(any_site.path)) as file:
            assert file.execute("PRAGMA integrity_check").fetchall() == [("ok",)]

        connection.execute("UPDATE t SET n = ?", (n,))
        assert query(connection, ROWS) == from_replica(connection) == [(1, n)]
