"""A script's INSERTs in an open transaction work on a connection without client objects."""

from contextlib import closing

import pyrqlite
from tests.support.servers import RunningServer


def test_inserts_after_an_open_begin(server: RunningServer) -> None:
    rows = [(1, "Ann"), (2, "Bob"), (3, "Cy"), (4, "Di")]
    inserts = "".join(f"INSERT INTO staff VALUES {row};" for row in rows)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE staff (id INTEGER PRIMARY KEY, name TEXT)")

        connection.executescript(f"BEGIN; {inserts}")
        assert connection.in_transaction
        connection.execute("COMMIT")

        assert connection.execute("SELECT * FROM staff ORDER BY id").fetchall() == rows
