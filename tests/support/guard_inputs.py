"""Harmless inputs for testing time limits and file validation."""

from contextlib import closing

import apsw

# Takes far longer than any time limit in the tests, but ends within seconds if a limit fails.
SLOW_QUERY = (
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 30000000) "
    "SELECT max(x) FROM c"
)


def file_that_fails_quick_check() -> bytes:
    """Return a readable database file that has a NULL in a NOT NULL column."""
    with closing(apsw.Connection(":memory:")) as database:
        database.execute("CREATE TABLE t (a); INSERT INTO t VALUES (NULL)")
        database.pragma("writable_schema", True)
        database.execute("UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a NOT NULL)'")
        return database.serialize("main")
