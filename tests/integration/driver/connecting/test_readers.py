"""A user without the `execute` permission can read, although rqlite may deny it level `strong`."""

import json
from pathlib import Path

import pytest

from pyrqlite import AccessDeniedError, Connection, ProgrammingError
from pyrqlite._transport.sans_io import Request, Response, Transport
from pyrqlite.admin import verify
from pyrqlite.hooks import connection_hooks
from pyrqlite.node import Node
from tests.support.clients import Connect
from tests.support.io_modes import IOMode, replace_transport
from tests.support.meter import Counting
from tests.support.rqlited import NodeOptions, User
from tests.support.servers import NodeFactory, RunningServer

SCHEMA = """
    CREATE TABLE star (id INTEGER PRIMARY KEY, name TEXT, photo BLOB);
    CREATE VIEW photo AS SELECT name, photo FROM star;
    INSERT INTO star VALUES (1, 'Sirius', x'00ff');
"""


class WithoutExecute(Counting):
    """Denies strong reads, as rqlite does after 10.11.2, and can pretend to run a long write."""

    is_writing = False

    def send(self, node: Node, request: Request) -> Response:
        if request.parameters.get("level") == "strong":
            return Response(401, {}, b"", node)

        if self.is_writing and request.parameters.get("linearizable_timeout") in ("20ms", "500ms"):
            body = {"results": [], "error": "index 9: timeout waiting for fsm"}
            return Response(200, {}, json.dumps(body).encode(), node)
        return super().send(node, request)


@pytest.fixture(params=[False, True], ids=["idle", "long write"])
def reader(
    request: pytest.FixtureRequest,
    server: RunningServer,
    connect_autocommit: Connect,
    io_mode: IOMode,
) -> Connection:
    connection = connect_autocommit(server.url, io_mode=io_mode)
    connection.executescript(SCHEMA)

    def deny(inner: Transport) -> WithoutExecute:
        transport = WithoutExecute(inner)
        transport.is_writing = request.param
        return transport

    replace_transport(connection, deny)
    return connection


@pytest.mark.main
def test_missing_table(reader: Connection) -> None:
    with pytest.raises(ProgrammingError, match="no such table: planet"):
        reader.execute("SELECT * FROM planet")


@pytest.mark.every_case
def test_linearizable_read_waits_for_a_write(reader: Connection) -> None:
    rows = reader.execute("SELECT * FROM photo", level="linearizable").fetchall()
    assert rows == [("Sirius", b"\0\xff")]


def test_explicit_strong_read_names_the_permission(reader: Connection) -> None:
    with pytest.raises(AccessDeniedError, match="level strong also requires the execute"):
        reader.execute("SELECT * FROM star", level="strong")


@pytest.mark.rqlited
def test_user_of_a_real_node(
    rqlited_factory: NodeFactory, connect_autocommit: Connect, tmp_path: Path
) -> None:
    users = (
        User("owner", "secret", ("all",)),
        User("reader", "secret", ("query", "status", "backup")),
    )
    url = rqlited_factory(NodeOptions(users=users)).url
    owner = connect_autocommit(url, user="owner", password="secret", replica=str(tmp_path / "a"))
    owner.executescript(SCHEMA)
    assert owner.replica.wait(30)
    owner.close()

    login = {"user": "reader", "password": "secret"}
    reader = connect_autocommit(url, **login)
    with pytest.raises(ProgrammingError, match="no such table: planet"):
        reader.execute("SELECT * FROM planet")
    assert reader.execute("SELECT * FROM photo").fetchall() == [("Sirius", b"\0\xff")]
    assert connection_hooks.application_tables(reader) == ["photo", "star"]
    assert verify(url, watch=0.01, **login).equal
    assert connect_autocommit(url, replica=str(tmp_path / "b"), **login).replica.wait(30)
