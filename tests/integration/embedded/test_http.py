"""The embedded server's handling of valid, malformed and slow HTTP requests."""

import select
import socket
from collections.abc import Iterator

import pytest

from rqlite_embedded import EmbeddedServer, Options, http
from tests.integration.embedded.api_client import ApiClient
from tests.support.plain_http import send_once

HOST = b"Host: x\r\n"
SELECT = b'["SELECT 1"]'
RESPONSE_BODY = b'{"results":[{"columns":["1"],"types":["integer"],"values":[[1]]}]}'
PING = b"GET /readyz?noleader HTTP/1.1\r\n" + HOST + b"\r\n"


class Wire:
    """A raw socket connection to the server."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=10)

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def end(self) -> None:
        self.socket.shutdown(socket.SHUT_WR)

    def read_until(self, end: bytes) -> bytes:
        data = b""
        while not data.endswith(end):
            received = self.socket.recv(65536)
            assert received, data
            data += received
        return data

    def read_all(self) -> bytes:
        """Read until the server closes the connection."""
        data = b""
        while received := self.socket.recv(65536):
            data += received
        return data


@pytest.fixture
def wire(http_server: EmbeddedServer) -> Iterator[Wire]:
    wire = Wire(http_server.port)
    yield wire
    wire.socket.close()


def post(body: bytes, *headers: bytes, path: bytes = b"/db/query") -> bytes:
    lines = [b"POST " + path + b" HTTP/1.1", b"Host: x", *headers]
    if not any(header.startswith((b"Content-Length", b"Transfer")) for header in headers):
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


def test_requests_in_one_packet(wire: Wire) -> None:
    write = post(b'["CREATE TABLE t (a)"]', path=b"/db/execute")
    last = b"GET /nope HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    wire.send(PING + write + post(b'["SELECT a FROM t"]') + last)
    replies = wire.read_all().split(b"HTTP/1.1 ")
    assert [reply[:3] for reply in replies] == [b"", b"200", b"200", b"200", b"404"]
    assert b'"columns":["a"]' in replies[3]


def test_a_request_byte_by_byte(wire: Wire) -> None:
    for byte in post(SELECT):
        wire.send(bytes([byte]))
    assert wire.read_until(RESPONSE_BODY).startswith(b"HTTP/1.1 200 OK\r\n")


def test_chunked_request_body(wire: Wire) -> None:
    chunked = b"Transfer-Encoding: chunked"
    for chunks in (
        b'5\r\n["sel\r\n7;x=y\r\nect 1"]\r\n0\r\nX: y\r\n\r\n',
        b'C\r\n["select 1"]\r\n0\r\n\r\n',
    ):
        wire.send(post(chunks, chunked))
        assert wire.read_until(RESPONSE_BODY).startswith(b"HTTP/1.1 200 OK\r\n")
    for byte in post(b'c\r\n["select 1"]\r\n0\r\n\r\n', chunked):
        wire.send(bytes([byte]))
    wire.read_until(RESPONSE_BODY)


@pytest.mark.every_case
@pytest.mark.parametrize("size", [b"zz", b"-5", b"0x5"])
@pytest.mark.parametrize(("path", "status"), [(b"/db/query", b"400"), (b"/nowhere", b"404")])
def test_malformed_chunk_size(
    wire: Wire, caplog: pytest.LogCaptureFixture, size: bytes, path: bytes, status: bytes
) -> None:
    request = post(size + b"\r\n", b"Transfer-Encoding: chunked")
    wire.send(request.replace(b"/db/query", path))

    assert wire.read_all().startswith(b"HTTP/1.1 " + status)
    [record] = caplog.records
    assert "malformed chunk size" in record.getMessage()
    assert record.exc_info is None


def test_continue(wire: Wire) -> None:
    head = post(SELECT, b"Expect: 100-continue").removesuffix(SELECT)
    wire.send(head)
    assert wire.read_until(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    wire.send(SELECT)
    wire.read_until(RESPONSE_BODY)


def test_http_1_0_clients_get_no_chunks(wire: Wire) -> None:
    wire.send(b"GET /db/backup?fmt=sql HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    _, _, body = wire.read_all().partition(b"\r\n\r\n")
    assert body == b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n"


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\r\n\r\n", 400),
        (post(b"", b"Content-Length: x"), 400),
        (post(b'zz\r\n["SELECT', b"Transfer-Encoding: chunked"), 400),
        (b"GET / HTTP/1.1\r\nA: " + b"x" * (2 * http.MAX_HEAD) + b"\r\n\r\n", 431),
        (b"GET /" + b"x" * (2 * http.MAX_HEAD) + b" HTTP/1.1\r\n\r\n", 414),
        (post(SELECT, *[b"A: " + b"x" * (http.MAX_HEAD // 2)] * 3), 431),
        (post(b"", b"Content-Length: %d" % (http.MAX_BODY + 1)) + SELECT, 413),
    ],
    ids=lambda value: str(value)[:60],
)
def test_malformed_requests(wire: Wire, request_: bytes, status: int) -> None:
    wire.send(request_)
    assert wire.socket.recv(100).startswith(b"HTTP/1.1 %d " % status)


def test_upgrade_header_is_ignored(wire: Wire) -> None:
    wire.send(post(SELECT, b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c"))
    wire.read_until(RESPONSE_BODY)


def test_long_header_whitespace_does_not_block_the_server(
    wire: Wire, remote_api: ApiClient
) -> None:
    wire.send(b"GET /readyz?noleader HTTP/1.1\r\nA:" + b" " * 60_000 + b"x\r\n")
    assert remote_api.query("SELECT 1").values == [[1]]
    wire.send(b"\r\n")
    wire.read_until(b"[+]node ok")


@pytest.mark.parametrize("request_", [b"", PING[:-2], post(SELECT)[:-2]])
def test_idle_or_stalled_connection_times_out(
    monkeypatch: pytest.MonkeyPatch, http_server: EmbeddedServer, request_: bytes
) -> None:
    monkeypatch.setattr(http._RequestHandler, "timeout", 0.1)
    wire = Wire(http_server.port)
    with wire.socket:
        wire.send(request_)
        assert wire.read_all() == b""


def test_connection_limit(
    monkeypatch: pytest.MonkeyPatch, http_server: EmbeddedServer, wire: Wire
) -> None:
    monkeypatch.setattr(http, "_MAX_CONNECTIONS", 1)
    with pytest.raises(ConnectionError):
        send_once(http_server.url, "GET", "/readyz")
    wire.send(PING)
    wire.read_until(b"[+]node ok")


def test_chunked_body_has_a_limit(http_server: EmbeddedServer, wire: Wire) -> None:
    assert http_server._running is not None
    http_server._running.max_body = 10
    wire.send(post(b'5\r\n["sel\r\n7\r\nect 1"]\r\n0\r\n\r\n', b"Transfer-Encoding: chunked"))
    assert wire.read_all().startswith(b"HTTP/1.1 413 ")


def test_body_of_a_rejected_request_is_not_taken_for_a_request(wire: Wire) -> None:
    wire.send(post(PING, path=b"/nope") + post(SELECT))
    assert b"node ok" not in wire.read_until(RESPONSE_BODY)


PAGE = b"Origin: http://example.org"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ([PAGE], 403),
        ([b"Origin: null"], 403),
        ([b"Sec-Fetch-Site: cross-site"], 403),
        ([b"Sec-Fetch-Site: same-origin"], 200),
        ([b"Origin: http://x"], 200),
        ([b"Content-Type: text/plain", PAGE], 403),
    ],
)
def test_cross_origin_requests_are_rejected(wire: Wire, headers: list[bytes], status: int) -> None:
    create = b'["CREATE TABLE t (a)"]'
    wire.send(post(create, *headers, b"Connection: close", path=b"/db/execute"))
    assert wire.read_all().startswith(b"HTTP/1.1 %d " % status)


@pytest.mark.parametrize(
    ("host", "status"),
    [
        (b"example.org:4001", 403),
        (b"localhost:4001", 200),
        (b"[::1]:4001", 200),
        (b"10.0.0.1", 200),
        (b"db.internal:80", 200),
    ],
)
def test_dns_rebinding_is_rejected(host: bytes, status: int) -> None:
    with EmbeddedServer(None, Options(advertised="db.internal:4001")) as server:
        wire = Wire(server.port)
        ping = PING.replace(HOST, b"Host: " + host + b"\r\nConnection: close\r\n")
        wire.send(ping.replace(b"Host", b"User-Agent: Mozilla/5.0\r\nHost"))
        assert wire.read_all().startswith(b"HTTP/1.1 %d " % status)
        wire.socket.close()
        write = post(SELECT, b"Origin: http://" + host, b"Connection: close").replace(b"x", host, 1)
        for request, expected in ((ping, 200), (write, status)):
            wire = Wire(server.port)
            wire.send(request)
            assert wire.read_all().startswith(b"HTTP/1.1 %d " % expected)
            wire.socket.close()


def test_allowed_origin() -> None:
    with EmbeddedServer(None, Options(allow_origin="http://example.org")) as server:
        wire = Wire(server.port)
        wire.send(post(SELECT, PAGE, b"Connection: close"))
        assert wire.read_all().endswith(RESPONSE_BODY)
        wire.socket.close()


@pytest.mark.parametrize(
    ("header", "prefix"), [(b"Content-Length: 26", b""), (b"Transfer-Encoding: chunked", b"d\r\n")]
)
def test_truncated_body_is_not_run(
    wire: Wire, remote_api: ApiClient, header: bytes, prefix: bytes
) -> None:
    remote_api.execute("CREATE TABLE t AS SELECT 1 AS a")
    wire.send(post(prefix + b"DELETE FROM t", header, path=b"/db/load"))
    wire.end()
    wire.read_all()
    assert remote_api.column("SELECT a FROM t") == [1]


def test_body_that_ends_between_chunks_is_not_called_malformed(wire: Wire) -> None:
    wire.send(post(b"1\r\n[\r\n", b"Transfer-Encoding: chunked"))
    wire.end()
    assert wire.read_all() == b""


def test_half_closed_client_gets_all_responses(wire: Wire) -> None:
    wire.send(post(b'["CREATE TABLE t (a)"]', path=b"/db/execute") + PING)
    wire.end()
    reply = wire.read_all()
    assert reply.count(b"HTTP/1.1 200 OK") == 2


def test_large_headers_and_bodies(remote_api: ApiClient) -> None:
    sql = "SELECT length('" + "x" * 60_000 + "')"
    assert remote_api("GET", "/db/query?q=" + sql.replace(" ", "%20")).values == [[60_000]]
    text = "é" * 3_000_000
    assert remote_api.query(["SELECT ?", text]).values == [[text]]
    remote_api.execute("CREATE TABLE t (a)", ["INSERT INTO t VALUES (?)", text])
    assert remote_api.request("SELECT length(a) FROM t", "DELETE FROM t").results[0]["values"] == [
        [3_000_000]
    ]


def test_stalled_clients_do_not_block_others(
    http_server: EmbeddedServer, remote_api: ApiClient
) -> None:
    wires = [Wire(http_server.port) for _ in range(50)]
    try:
        for number, wire in enumerate(wires):
            wire.send(post(SELECT)[: number * 2])
        large = post(b'["SELECT hex(zeroblob(8000000))"]')
        reader = Wire(http_server.port)
        wires.append(reader)
        reader.send(large * 3)  # and never reads
        for _ in range(20):
            assert remote_api.query("SELECT 1").values == [[1]]
    finally:
        for wire in wires:
            wire.socket.close()
    assert remote_api.query("SELECT 1").values == [[1]]


def test_stalled_clients_do_not_block_shutdown(http_server: EmbeddedServer) -> None:
    idle = [Wire(http_server.port) for _ in range(3)]
    idle[0].send(PING[:10])
    idle[1].send(post(SELECT)[:-3])
    assert send_once(http_server.url, "GET", "/readyz").status == 200
    http_server.stop()
    for wire in idle:
        assert wire.read_all() == b""
        wire.socket.close()
    with pytest.raises(OSError, match="refused"):
        send_once(http_server.url, "GET", "/readyz")


@pytest.mark.parametrize("chunk", [b"xxxxxx", b"\r\nA: b"])
def test_trailers_have_a_limit(wire: Wire, chunk: bytes) -> None:
    wire.send(post(b"0\r\nA: " + chunk * (http.MAX_HEAD // 5), b"Transfer-Encoding: chunked"))
    assert wire.socket.recv(100).startswith(b"HTTP/1.1 431 ")


def test_slow_write_on_a_system_without_poll(
    remote_api: ApiClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(select, "poll", raising=False)
    monkeypatch.setattr(http, "_HALF_CLOSED", -1)
    assert remote_api.execute("CREATE TABLE t (a)").results == [{}]


def test_server_without_a_secret_ignores_a_challenge(remote_api: ApiClient) -> None:
    assert remote_api("POST", "/db/query", SELECT, {"Challenge": "a"}).body == RESPONSE_BODY
