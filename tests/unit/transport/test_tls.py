"""TLS certificate verification, and whether a request counts as sent after a TLS failure."""

import shutil
import ssl
from pathlib import Path

import pytest

from pyrqlite._transport.blocking import BlockingTransport
from pyrqlite._transport.sans_io import (
    NotSent,
    Request,
    RequestKind,
    Response,
    ResponseLost,
    Transport,
    TransportError,
)
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.errors import Error
from pyrqlite.node import Node
from tests.support.certificates import Files
from tests.support.socket_server import (
    SocketServer,
    combine_actions,
    no_tls,
    nothing,
    reset,
    respond,
    send_raw,
)
from tests.unit.transport.helpers import MakeTransport, server_context


def post(transport: Transport, server: SocketServer) -> Response:
    request = Request("POST", "/db/x", b"[]", RequestKind.WRITE, timeout=5.0)
    return transport.send(Node("https", "127.0.0.1", server.port), request)


def test_trusted_authority(make: MakeTransport, files: Files) -> None:
    with SocketServer([respond()] * 3, tls=server_context(files.cert, files.key)) as server:
        transport = make(ca_cert=files.ca)
        assert [post(transport, server).status for _ in range(3)] == [200] * 3
        assert server.opened == 1


@pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
def test_insecure(make: MakeTransport, files: Files) -> None:
    with SocketServer([respond()], tls=server_context(files.client)) as server:
        assert post(make(insecure=True), server).status == 200


@pytest.mark.main
@pytest.mark.parametrize("case", ["the system's authorities", "another authority", "another name"])
def test_refused(make: MakeTransport, files: Files, case: str) -> None:
    ca = {"another authority": files.other_ca, "another name": files.ca}.get(case)
    tls = (
        server_context(files.client)
        if case == "another name"
        else server_context(files.cert, files.key)
    )
    text = r"^TLS certificate not accepted \(.*\): check the host name and `ca_cert`$"
    with SocketServer([respond()], tls=tls) as server, pytest.raises(NotSent, match=text):
        post(make(ca_cert=str(ca) if ca else None), server)
    assert server.received == []


def test_server_without_tls(make: MakeTransport, files: Files) -> None:
    with SocketServer([respond()]) as server, pytest.raises(TransportError):
        post(make(ca_cert=files.ca, connect_timeout=0.2), server)


@pytest.mark.parametrize("form", ["one file", "two files"])
def test_client_certificate(make: MakeTransport, files: Files, form: str) -> None:
    options = {"client_cert": files.client}
    if form == "two files":
        options = {
            "client_cert": files.cert,
            "client_key": files.key,
        }
    with SocketServer(
        [respond()], tls=server_context(files.cert, files.key, client_ca=files.ca)
    ) as server:
        assert post(make(ca_cert=files.ca, **options), server).status == 200


def test_missing_client_certificate(make: MakeTransport, files: Files) -> None:
    with (
        SocketServer(
            [respond()], tls=server_context(files.cert, files.key, client_ca=files.ca)
        ) as server,
        pytest.raises(TransportError),
    ):
        post(make(ca_cert=files.ca), server)
    assert server.received == []


def test_own_context(files: Files) -> None:
    context = ssl.create_default_context(cafile=files.ca)
    transport = BlockingTransport(TransportOptions({}, connect_timeout=5.0, ssl_context=context))
    with SocketServer([respond()], tls=server_context(files.cert, files.key)) as server:
        assert post(transport, server).status == 200
    transport.close()


@pytest.mark.parametrize("option", ["ca_cert", "client_cert"])
def test_missing_files_are_named(make: MakeTransport, files: Files, option: str) -> None:
    paths = {"ca_cert": files.ca, option: "/no/such/file.pem"}
    refused = pytest.raises((Error, NotSent), match=r"/no/such/file\.pem|ca_cert|client_cert")
    with SocketServer([respond()], tls=server_context(files.cert, files.key)) as server, refused:
        post(make(**paths), server)
    assert server.received == []


def test_garbage_after_a_response(make: MakeTransport, files: Files) -> None:
    """If the garbage shares a TLS record with the response, the socket does not appear readable."""
    rest = b"first" + b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nbad"
    head = send_raw(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
    script = [combine_actions(head, send_raw(rest)), respond(b"second")]
    with SocketServer(
        script, [respond(b"second")], tls=server_context(files.cert, files.key)
    ) as server:
        transport = make(ca_cert=files.ca)
        assert post(transport, server).body == b"first"
        assert post(transport, server).body == b"second"


@pytest.mark.parametrize("end", [no_tls, nothing, reset])
@pytest.mark.parametrize("earlier", [0, 1])
def test_failure_after_sending_is_a_lost_response(
    make: MakeTransport, files: Files, end: object, earlier: int
) -> None:
    """The node has received the whole request, so a later failure must not count as unsent."""
    script = [*[respond()] * earlier, end]
    with SocketServer(script, [respond()], tls=server_context(files.cert, files.key)) as server:  # type: ignore[arg-type]
        transport = make(ca_cert=files.ca)
        for _ in range(earlier):
            post(transport, server)
        with pytest.raises(ResponseLost):
            post(transport, server)
    assert len(server.received) == earlier + 1


@pytest.mark.parametrize("renewed", ["ca_cert", "client_cert", "client_key"])
def test_renewed_file_is_loaded_again(files: Files, tmp_path: Path, renewed: str) -> None:
    paths = {
        "ca_cert": shutil.copy(files.ca, tmp_path),
        "client_cert": shutil.copy(files.cert, tmp_path),
        "client_key": shutil.copy(files.key, tmp_path),
    }
    options = TransportOptions({}, **paths)
    context = options.make_ssl_context()
    assert options.make_ssl_context() is context

    with open(paths[renewed], "a") as file:
        file.write("\n")
    assert options.make_ssl_context() is not context
