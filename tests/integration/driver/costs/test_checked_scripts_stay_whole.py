"""A lowered limit does not split a script whose statements all keep to it."""

from contextlib import closing

from pyrqlite import sqlite3
from tests.support.meter import measure
from tests.support.servers import RunningServer

SCRIPT = """
    INSERT INTO log VALUES (1);
    BEGIN; INSERT INTO log VALUES (2); COMMIT;
    CREATE TABLE draft (what);
    DROP TABLE draft;
"""


def test_entries_are_the_same_as_without_a_limit(server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url)) as connection:
        connection.execute("CREATE TABLE log (what)")
        connection.executescript(SCRIPT)
        unlimited = measure(lambda: connection.executescript(SCRIPT))

        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 100_000)
        limited = measure(lambda: connection.executescript(SCRIPT))

    assert limited.entries == unlimited.entries
