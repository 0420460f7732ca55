"""A SQL dump has the values that the node shows in rows that are older than their column."""

import sqlite3 as standard
from contextlib import closing

from pyrqlite import sqlite3
from tests.support.servers import RunningServer

DEFAULTS = ["0.00", "-1.50", "+1.50", "(2.50)", "1e2", "-0.0", "0.5", "007", "'0.00'"]


def test_dump_has_the_nodes_values(server: RunningServer) -> None:
    with (
        closing(sqlite3.connect(server.url)) as source,
        closing(standard.connect(":memory:")) as copy,
    ):
        source.executescript("CREATE TABLE sale (id); INSERT INTO sale VALUES (1)")
        for number, default in enumerate(DEFAULTS):
            source.execute(f"ALTER TABLE sale ADD COLUMN fee_{number} TEXT DEFAULT {default}")
        source.executescript("INSERT INTO sale (id) VALUES (2)")

        copy.executescript("\n".join(source.iterdump()))

        for sql in "SELECT * FROM sale", "SELECT sql FROM sqlite_master WHERE name = 'sale'":
            assert copy.execute(sql).fetchall() == source.execute(sql).fetchall()
