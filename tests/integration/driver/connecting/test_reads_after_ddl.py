"""Reads may skip the load of a schema that has merely aged, but not of one that has changed."""

from contextlib import closing

import pyrqlite
from tests.support.clients import query
from tests.support.servers import RunningServer


def test_first_read_loads_the_changed_schema(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT)")
        connection.execute("INSERT INTO account VALUES (1, 'ada')")
        cache = connection._session.database.schema_cache
        connection._session.database.expire_schema()

        assert query(connection, "SELECT name FROM account WHERE id = 1") == [("ada",)]
        assert not cache.has_skipped_load
        assert cache.expires_at > 0
