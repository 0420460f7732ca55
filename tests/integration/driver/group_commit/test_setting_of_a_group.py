"""A group commit enforces its members' foreign key setting, and then restores the node's own."""

from contextlib import closing
from functools import partial

import pyrqlite
from pyrqlite import IntegrityError
from tests.support.plain_http import post
from tests.support.servers import RunningServer
from tests.support.write_groups import run_as_group

INSERT = "INSERT INTO book VALUES (?)"


def test_foreign_keys_do_not_stay_on(server: RunningServer) -> None:
    connect = partial(pyrqlite.connect, server.url, autocommit=True, foreign_keys=True)
    with closing(connect()) as first, closing(connect()) as second:
        first.executescript("""
            CREATE TABLE author (id INTEGER PRIMARY KEY);
            CREATE TABLE book (author REFERENCES author);
            INSERT INTO author VALUES (1);
        """)
        first.execute(INSERT, [1])

        stored, orphan = run_as_group(
            [partial(first.execute, INSERT, [1]), partial(second.execute, INSERT, [2])]
        )

        assert stored.rowcount == 1
        assert isinstance(orphan, IntegrityError)
        [result] = post(server.url, "/db/execute", ["INSERT INTO book VALUES (3)"])["results"]
        assert "error" not in result
