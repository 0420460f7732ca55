"""The requests between the process that has a file open and the other processes."""

import hmac
import io
import os
import socket
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._transport import embedded
from pyrqlite._transport.sans_io import NotSent, Request, RequestKind
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.node import Node
from rqlite_embedded import open_database
from rqlite_embedded._store.state_file import StateFile
from rqlite_embedded.http import MAX_HEAD
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.socket_server import SocketServer, respond

WRITE = Request("POST", "/db/execute", b"[]", RequestKind.WRITE, timeout=60)
NODE = Node("http", "embedded", 4001)
CLOSING = respond(b"leader not found", "503 Service Unavailable")


class TestOwner:
    @pytest.fixture(autouse=True)
    def _owner(self, in_empty_folder):
        with open_database("app.db") as self.handler:
            yield

    def exchange(self, request):
        port = int(Path("app.db-lock").read_text().split()[-2].rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
            client.sendall(request)
            client.shutdown(socket.SHUT_WR)
            with client.makefile("rb") as response:
                return response.read()

    @pytest.mark.parametrize(
        ("sent", "status"),
        [
            (b"nonsense\r\n", b""),
            (b"GET /status HTTP/1.1\r\n\r\n", b"401"),
            (b"OPTIONS / HTTP/1.1\r\n\r\n", b"200"),
            (b"OPTIONS / HTTP/1.1\r\nno colon\r\n", b"400"),
            (b"OPTIONS / HTTP/1.1\r\n" + b"a: 678\r\n" * (MAX_HEAD // 8) + b"\r\n", b"400"),
        ],
        ids=["no request", "no password", "valid", "no header", "too many headers"],
    )
    def test_status(self, caplog, sent, status):
        assert self.exchange(sent)[9:12] == status
        assert not caplog.records

    def test_response_during_a_shutdown_ends_its_connection(self):
        self.handler._server.stopping = True
        assert b"Connection: close" in self.exchange(b"OPTIONS / HTTP/1.1\r\n\r\n")

    def test_no_helper_is_started(self, monkeypatch):
        monkeypatch.delattr(os, "posix_spawn", raising=False)
        with closing(pyrqlite.connect("file:app.db")) as connection:
            assert connection.execute("SELECT 1").fetchall() == [(1,)]

    def test_backup_is_streamed(self):
        with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
            connection.execute("CREATE TABLE note AS SELECT zeroblob(200000) AS body")
            connection.admin.backup(file := io.BytesIO())

        assert file.getvalue().startswith(b"SQLite format 3")
        assert len(file.getvalue()) > 200_000

    def test_backup_that_cannot_begin_says_why(self, monkeypatch):
        with closing(pyrqlite.connect("file:app.db")) as connection:
            monkeypatch.setattr(tempfile, "tempdir", "missing")
            with pytest.raises(pyrqlite.OperationalError, match="cannot be used: No such file"):
                connection.admin.backup(io.BytesIO())


def prove(*headers):
    def act(server, connection, received):
        proof = hmac.digest(b"secret", received.header("Challenge").encode(), "sha256")
        respond(proof, "200 OK", *headers)(server, connection, received)

    return act


class TestOtherProcess:
    @pytest.fixture
    def served_by(self):
        """Return a transport for a file whose owner follows the given scripts."""
        with ExitStack() as stack:

            def start(*scripts):
                server = stack.enter_context(SocketServer(*scripts))
                state = stack.enter_context(closing(StateFile("app.db-lock", is_durable=False)))
                state.write_address(f"http://127.0.0.1:{server.port} secret")
                transport = embedded.EmbeddedTransport(TransportOptions({}, 60), "app.db", {})
                return stack.enter_context(closing(transport))

            yield start

    @pytest.mark.parametrize(
        ("code", "name"), [(778, "SQLITE_IOERR_WRITE"), (13, "SQLITE_FULL"), (0, None)]
    )
    def test_failure_has_the_error_code_of_sqlite(self, served_by, code, name):
        transport = served_by([prove(), respond(b"why", "500 -", f"Database-Error: {code}")])
        with pytest.raises(pyrqlite.OperationalError, match="cannot be used: why") as caught:
            transport.send(NODE, WRITE)
        assert caught.value.sqlite_errorname == name

    @pytest.mark.parametrize("status", [500, 503])
    def test_other_errors_are_returned(self, served_by, status):
        transport = served_by([prove(), respond(b"EOF", f"{status} -")], [prove(), respond()])
        response = transport.send(NODE, WRITE)
        assert (response.status, response.node) == (status, NODE)

    def test_write_is_repeated_while_the_owner_closes_the_file(self, served_by):
        transport = served_by([prove(), CLOSING], [prove(), respond()])
        assert transport.send(NODE, WRITE._replace(is_cancelled=lambda: False)).status == 200

    def test_it_is_not_repeated_for_ever(self, served_by, monkeypatch):
        monkeypatch.setattr(embedded, "_OPEN_TIMEOUT", -1)
        transport = served_by([prove(), CLOSING], [prove(), respond()])
        with pytest.raises(NotSent, match="is closing it"):
            transport.send(NODE, WRITE)

    def test_proof_counts_only_for_a_socket_that_stays_open(self, served_by):
        transport = served_by([prove("Connection: close")], [prove(), respond()])
        assert transport.send(NODE, WRITE).status == 200
