"""Queued writes are applied after another program has loaded a file without the driver's tables."""

import sqlite3
from contextlib import closing
from urllib.request import Request, urlopen

import pyrqlite
from tests.support.clients import write_by_queue

SCHEMA = "CREATE TABLE counter (id INTEGER PRIMARY KEY, n INT); INSERT INTO counter VALUES (1, 0)"
COUNT = "UPDATE counter SET n = n + 1"


def test_write_is_applied(server, fake_clock):
    with closing(sqlite3.connect(":memory:")) as file:
        file.executescript(SCHEMA)
        image = file.serialize()

    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        write_by_queue(connection, COUNT)

        load = Request(f"{server.url}/db/load", image, {"Content-Type": "application/octet-stream"})
        urlopen(load).close()
        write_by_queue(connection, COUNT)
        write_by_queue(connection, COUNT)

        assert connection.execute("SELECT n FROM counter").fetchone() == (2,)
