"""A view reads the connection's time, even in the query that first loads its definition."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.clients import query
from tests.support.servers import RunningServer


@pytest.mark.parametrize("sql", ["SELECT day FROM today", "SELECT day FROM today WHERE date()"])
def test_first_query_after_ddl(server: RunningServer, sql: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True, clock=lambda: 1e9)) as connection:
        connection.execute("CREATE VIEW today AS SELECT date('now') AS day")
        assert query(connection, sql) == [("2001-09-09",)]
