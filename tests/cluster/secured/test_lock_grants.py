"""The lookups in a lock's Raft entry leave all nodes equal, whatever happens to the request."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

import pytest

from pyrqlite import sqlite3
from pyrqlite._cli import main
from pyrqlite._transport.sans_io import Request, Response, ResponseLost, Transport
from pyrqlite.node import Node
from tests.support.io_modes import replace_transport
from tests.support.secured import SecuredCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
SCHEMA = """
CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT UNIQUE, visits DEFAULT 0, photo);
CREATE TABLE book (id INTEGER PRIMARY KEY, author REFERENCES author ON DELETE CASCADE);
"""


@dataclass
class LosingGrants:
    """A transport that calls `fault` and loses the response, once the next grant is applied."""

    inner: Transport
    faults: list[Callable[[], object]]

    def send(self, node: Node, request: Request) -> Response:
        response = self.inner.send(node, request)
        is_grant = response.status == 200 and b'"COMMIT"' in (request.body or b"")
        if self.faults and is_grant and request.path == "/db/request":
            fault = self.faults.pop()
            fault()
            raise ResponseLost("the test has dropped the response")
        return response

    def close(self) -> None:
        self.inner.close()


def add_family(connection: sqlite3.Connection, key: int, photo: bytes = b"") -> None:
    with connection:
        insert = "INSERT INTO author (name, photo) VALUES (?, ?)"
        assert connection.execute(insert, [f"author {key}", photo]).lastrowid == key
        assert connection.execute("INSERT INTO book (author) VALUES (?)", [key]).lastrowid == key


def test_nodes_stay_equal(cluster: SecuredCluster) -> None:
    faults: list[Callable[[], object]] = []
    verify = ["verify", cluster.url(user="admin")]

    with closing(sqlite3.connect(cluster.url())) as connection:
        replace_transport(connection, lambda inner: LosingGrants(inner, faults))
        connection.executescript(SCHEMA)
        add_family(connection, 1, bytes(300_000))
        with connection:
            assert connection.execute("UPDATE author SET visits = 1 WHERE id = 1").rowcount == 1

        faults.append(lambda: None)
        add_family(connection, 2)
        faults.append(cluster.leader().kill)
        add_family(connection, 3)
        assert not faults
        cluster.revive()

        # The next grant's lookup fails, because it names a column that no longer exists.
        with closing(sqlite3.connect(cluster.url(user="admin"))) as admin:
            admin.execute("ALTER TABLE author DROP visits")
        add_family(connection, 4)
        assert main(verify) == 0

        # After a crash, every node replays these entries.
        for node in cluster.nodes:
            node.kill()
        cluster.revive()
        add_family(connection, 5)

        assert connection.execute("SELECT count(*) FROM book").fetchall() == [(5,)]
        assert main(verify) == 0
