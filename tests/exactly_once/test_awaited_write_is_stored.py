"""A write with `queue=True, wait=True` follows the queued writes, and is stored or raises."""

from __future__ import annotations

from contextlib import closing

import pytest

import pyrqlite
from tests.support.servers import RunningServer


def test_conflict_with_a_queued_write_raises(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
        connection.execute("INSERT INTO tag VALUES ('a')", queue=True)
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO tag VALUES ('a')", queue=True, wait=True)
        connection.execute("INSERT INTO tag VALUES ('b')", queue=True, wait=True)
        assert connection.execute("SELECT * FROM tag").fetchall() == [("a",), ("b",)]
        assert connection.execute("SELECT last_insert_rowid(), changes()").fetchone() == (2, 1)


def test_awaited_write_with_returning_expression(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
        insert = "INSERT INTO tag VALUES ('a') RETURNING upper(name)"
        assert connection.execute(insert, queue=True, wait=True).fetchall() == [("A",)]
        assert connection.execute("SELECT * FROM tag").fetchall() == [("a",)]
