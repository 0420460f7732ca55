"""Keep Django's tests from deleting a server's real data.

Comparing addresses is not enough, because a cluster has several nodes and host names. A test run
therefore claims its server by creating a table, and lists the other tables in it when it exits.

| the claim's table | the tables that the tests may delete                 |
|-------------------|------------------------------------------------------|
| is missing        | none                                                 |
| has rows          | the listed tables, which an earlier run has kept     |
| is empty          | all, because a run is in progress or has been killed |
"""

from typing import Any

import pyrqlite
from pyrqlite import hooks
from pyrqlite.hooks import connection_hooks

_CLAIM = f"{hooks.INTERNAL_PREFIX}test_run"
_FIND_CLAIM = f"SELECT 1 FROM pragma_table_info('{_CLAIM}')"


def foreign_tables(connection: pyrqlite.Connection) -> list[str]:
    """Return the names of the server's tables and views that no test run has created."""
    tables = connection_hooks.application_tables(connection)
    if not connection.execute(_FIND_CLAIM, level="strong").fetchall():
        return tables

    listed = {name for (name,) in connection.execute(f"SELECT name FROM {_CLAIM}", level="strong")}
    if not listed:
        return []
    return [name for name in tables if name not in listed]


def claim_server(connection: pyrqlite.Connection) -> None:
    """Record that a test run has begun, and that any new tables belong to it."""
    connection.execute(f"CREATE TABLE IF NOT EXISTS {_CLAIM} (name TEXT PRIMARY KEY)")
    connection.execute(f"DELETE FROM {_CLAIM}")


def record_tables(connection: pyrqlite.Connection) -> None:
    """List the tables that a test run leaves behind, if the server is still claimed."""
    if not connection.execute(_FIND_CLAIM, level="strong").fetchall():
        return

    # The claim lists itself, so that it has a row even if there are no other tables.
    names = [_CLAIM, *connection_hooks.application_tables(connection)]
    connection.executemany(f"REPLACE INTO {_CLAIM} VALUES (?)", [[name] for name in names])


def release_server(connection: Any) -> None:
    """Remove a test run's claim through a Django connection, because its database is in real use."""
    with connection.cursor() as cursor:
        cursor.execute(_FIND_CLAIM)
        if cursor.fetchall():
            cursor.execute(f"DROP TABLE IF EXISTS {_CLAIM}")
