"""Time and size limits that keep one client from blocking or exhausting the server."""

import json
import select
import socket
import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import Mock

import apsw
import pytest

from rqlite_embedded import EmbeddedServer, Options, open_database
from rqlite_embedded import server as server_module
from rqlite_embedded._store import extensions
from rqlite_embedded._store.execution import StatementBatch, run_writes
from rqlite_embedded._store.session import SqliteSession, TimedOut
from rqlite_embedded._store.writer import OPEN_TRANSACTION
from rqlite_embedded._wire.body import RequestStatement
from tests.integration.embedded.api_client import ApiClient, in_process, over_http
from tests.support.guard_inputs import QUERY_TO_STOP
from tests.support.guard_inputs import stopped_queries as stopped_queries
from tests.support.plain_http import PlainClient
from tests.support.rqlited import wait_until

pytestmark = pytest.mark.usefixtures("stopped_queries")

ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {}) SELECT {} FROM c"
SOON = "db_timeout=20ms"


def test_a_query_that_takes_too_long(api: ApiClient) -> None:
    late = {"error": "query timeout"}
    assert api.query(QUERY_TO_STOP, "SELECT 1", q=SOON).results == [late, late]
    assert api.request(QUERY_TO_STOP, q=SOON).results == [late]
    assert api.query(QUERY_TO_STOP, q=SOON + "&associative").results == [{"rows": [], **late}]
    assert api.query(QUERY_TO_STOP, q=SOON + "&transaction").json == {
        "results": [],
        "error": "sql: transaction has already been committed or rolled back",
    }
    for send in (api.query, api.request):
        assert send("SELECT 1", q="db_timeout=1ns").json == {
            "results": [],
            "error": "context deadline exceeded",
        }
    assert api.query("SELECT 1", q="db_timeout=1h").values == [[1]]
    assert api.query("SELECT 1").values == [[1]]


def test_db_timeout_does_not_apply_to_writes(api: ApiClient) -> None:
    api.execute("CREATE TABLE t (a)")
    for send in (api.execute, api.request):
        send("SELECT 1", "INSERT INTO t VALUES (1)", q="db_timeout=1ns")
    assert api.column("SELECT a FROM t") == [1, 1]


def test_a_write_that_takes_too_long() -> None:
    late = {"error": "execute timeout"}
    first, slow = "INSERT INTO t VALUES (1)", f"INSERT INTO t {QUERY_TO_STOP}"
    options = Options(time_limit=0.5)  # long enough for a short statement to run first

    with EmbeddedServer(None, options) as server, PlainClient(server.url) as client:
        api = over_http(client)
        api.execute("CREATE TABLE t (a)")
        assert api.execute(first, slow, first).results[1:] == [late, late]
        assert api.column("SELECT a FROM t") == [1]

        assert api.execute(first, slow, first, q="transaction").results[1:] == [late]
        assert api.request(first, slow, first, q="transaction").results[1:] == [late]
        assert api.request(first, QUERY_TO_STOP, first, q="transaction").results[1:] == [
            {"error": "query timeout"}
        ]

        long_script = f"BEGIN; {first}; {QUERY_TO_STOP};" + "SELECT 1;" * 10_000
        assert api.execute(long_script).json["error"] == OPEN_TRANSACTION
        assert api.column("SELECT a FROM t") == [1]
        assert api.execute(first).results == [{"last_insert_id": 2, "rows_affected": 1}]


@pytest.mark.parametrize("endpoint", ["query", "request"])
def test_long_queries_do_not_block_other_clients(
    http_server: EmbeddedServer, endpoint: str
) -> None:
    body = json.dumps([QUERY_TO_STOP]).encode()
    head = f"POST /db/{endpoint} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    address = ("127.0.0.1", http_server.port)
    busy = [socket.create_connection(address) for _ in range(4)]
    try:
        for client in busy:
            client.sendall(head.encode() + body)
        with PlainClient(http_server.url) as short:
            api = over_http(short)
            api.execute("CREATE TABLE t (a)")
            for number in range(20):
                api.execute(["INSERT INTO t VALUES (?)", number])
                assert api.column("SELECT count(*) FROM t") == [number + 1]
        assert select.select(busy, [], [], 0)[0] == [], "the long queries are still running"
    finally:
        for client in busy:
            client.close()


@pytest.mark.parametrize("endpoint", ["query", "execute"])
def test_client_disconnect_cancels_the_statement(
    http_server: EmbeddedServer, endpoint: str
) -> None:
    sql = QUERY_TO_STOP if endpoint == "query" else f"CREATE TABLE u AS {QUERY_TO_STOP}"
    body = json.dumps([sql]).encode()
    with socket.create_connection(("127.0.0.1", http_server.port), timeout=10) as client:
        client.sendall(b"POST /db/%b?errors=v1 HTTP/1.1\r\nHost: x\r\n" % endpoint.encode())
        client.sendall(b"Content-Length: %d\r\n\r\n" % len(body) + body)
        client.shutdown(socket.SHUT_WR)
        response = b""
        while received := client.recv(65536):
            response += received
    assert response.endswith(b'{"results":[{"error":"context canceled"}]}')


def test_disconnected_clients_are_cleaned_up(http_server: EmbeddedServer) -> None:
    assert http_server._running is not None
    server = http_server._running
    with PlainClient(http_server.url) as client:
        over_http(client).execute("CREATE TABLE t (a)")
    wait_until(lambda: not server._connections, what="the connection closes")
    server.service.database.stop_late()
    with PlainClient(http_server.url) as client:
        assert over_http(client).column("SELECT a FROM t") == []


def test_statements_have_a_time_limit() -> None:
    with (
        EmbeddedServer(None, Options(time_limit=0.05)) as server,
        PlainClient(server.url) as client,
    ):
        api = over_http(client)
        assert api.query(QUERY_TO_STOP).results == [{"error": "query timeout"}]
        slow = ROWS.format(100, "count(hex(zeroblob(16000000 + x)))")  # few, slow steps
        assert api.query(slow).results == [{"error": "query timeout"}]
        assert api.execute(f"CREATE TABLE u AS {QUERY_TO_STOP}").results == [
            {"error": "execute timeout"}
        ]
        assert api.execute("CREATE TABLE t (a)").results == [{}]


def test_a_result_does_not_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "_MAX_RESULT", 1_000_000)
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        api = over_http(client)
        for large in (ROWS.format(1_000_000, "x"), ROWS.format(100, "zeroblob(100000)")):
            assert api.query(large).results == [{"error": "the result is too large: use LIMIT"}]
        assert api.query("SELECT zeroblob(300000)").results[0]["error"] == "string or blob too big"
        assert len(api.query(ROWS.format(5000, "x")).values) == 5000


def test_regexp_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with open_database(extensions=True) as handler:
        api = in_process(handler)
        assert api.query("SELECT 'abc' REGEXP 'b.', 'abc' REGEXP '^b', NULL REGEXP 'a'").values == [
            [1, 0, None]
        ]

        monkeypatch.setattr(extensions, "_REGEXP_TIMEOUT", 0)
        late = api.query("SELECT 'abc' REGEXP 'b.'").results
        assert late == [{"error": "the regular expression timed out: simplify the pattern"}]


def test_fts3_tokenizer_is_not_authorized(api: ApiClient) -> None:
    for send in (api.query, api.execute):
        (result,) = send("SELECT FTS3_Tokenizer('nope')").results
        assert "not authorized" in result["error"]
    assert "error" not in api.execute("CREATE VIRTUAL TABLE f USING fts4(a)").results[0]


def test_time_limit_is_checked_between_statements() -> None:
    session = SqliteSession(apsw.Connection(":memory:"))
    session.connection.create_scalar_function("use_up_time", lambda *_: session.limit(-1))
    with pytest.raises(TimedOut):
        session.execute(RequestStatement("SELECT use_up_time(); SELECT 1"))
    session.close()


def test_the_results_of_a_request_share_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "_MAX_RESULT", 1_000_000)
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        for _ in range(2):
            results = over_http(client).query(*["SELECT hex(zeroblob(110000))"] * 5).results
            assert ["error" in result for result in results] == [False] * 4 + [True]


def test_deep_json_with_a_lone_surrogate(api: ApiClient) -> None:
    assert api("POST", "/db/query", b'["\\ud800",' + b"[" * 800 + b"]" * 801).status == 400


def test_an_interrupt_during_preparation_undoes_the_transaction() -> None:
    connection = apsw.Connection(":memory:")
    session = SqliteSession(connection)

    def interrupt(_operation: int, name: str | None, *_: object) -> int:
        if name == "late":
            connection.interrupt()
        return apsw.SQLITE_OK

    connection.authorizer = interrupt
    statements = [
        RequestStatement("CREATE TABLE t (a)"),
        RequestStatement("CREATE TABLE late (a, b)"),
    ]
    run_writes(session, StatementBatch(statements, transaction=True), "either")
    assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == []
    session.close()


def test_a_snapshot_after_an_interrupt(http_server: EmbeddedServer, remote_api: ApiClient) -> None:
    assert http_server._running is not None
    remote_api.execute("CREATE TABLE t (a)")
    http_server._running.service.database.writer.exclusively(
        lambda session: session.connection.interrupt()
    )
    assert remote_api("POST", "/snapshot").status == 200


@pytest.mark.parametrize(
    "pattern",
    [
        "((a{7}){7}){7}",
        pytest.param("a" * 60, id="long"),
        "(a{20}[(]){20,}",
        r"(a{20}\(){20}",
        "(a{20})(?#(){20}",
        "(a{20})(?i){20}",
        "(a{20}[[:alpha:](]){20}",
        "(?x)(a{2 0}) {2 0}",
        "(" * 7 + "a" + ")+" * 7,
    ],
)
def test_regexp_size_limit(pattern: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extensions, "_MAX_PATTERN_ITEMS", 300)
    monkeypatch.setattr(extensions, "_MAX_PATTERN_LENGTH", 50)
    with open_database(extensions=True) as handler:
        reply = in_process(handler).query(["SELECT 'a' REGEXP ?", pattern])
    assert reply.results == [{"error": "invalid regular expression: too large"}]


def test_usual_patterns_are_within_the_size_limit() -> None:
    usual = r"(?i)^(\w{8}(-\w{4}){3}-\w{12}|(\d{1,3}\.){3}\d{1,3}|.{1,100000})$"
    with open_database(extensions=True) as handler:
        assert in_process(handler).query(["SELECT 'a' REGEXP ?", usual]).values == [[1]]


def test_regexp_can_be_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extensions, "_REGEXP_TIMEOUT", 0)
    with pytest.raises(apsw.InterruptError):
        extensions._regexp(Mock(is_interrupted=True), "b.", "abc")


def test_a_load_has_a_time_limit(local_api: ApiClient) -> None:
    local_api.execute("CREATE TABLE t AS " + ROWS.format(5000, "x"))
    with EmbeddedServer(None, Options(time_limit=-1)) as server, PlainClient(server.url) as client:
        api = over_http(client)
        assert api("POST", "/db/load", b"SELECT 1").json["error"] == "context deadline exceeded"
        assert b"-time-limit" in api("POST", "/db/load", local_api("GET", "/db/backup").body).body


def test_a_long_blob_as_text_keeps_its_characters(remote_api: ApiClient) -> None:
    text = "a" + "€" * 50_000
    reply = remote_api.query(["SELECT CAST(? || x'e282' AS BLOB)", text])
    assert reply.values == [[text + "\ufffd\ufffd"]]


def test_a_server_leaves_no_threads() -> None:
    before = set(threading.enumerate())
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        assert over_http(client).query(QUERY_TO_STOP, q=SOON).results == [
            {"error": "query timeout"}
        ]
    wait_until(lambda: set(threading.enumerate()) <= before, what="the threads end")


def test_a_dump_sends_long_values_in_chunks(local_api: ApiClient) -> None:
    values = "randomblob(500000) a, hex(randomblob(250000)) || '''' b, 1.5 c, NULL d, x'' e"
    with open_database() as handler:
        in_process(handler).execute(f"CREATE TABLE t AS SELECT {values}")
        chunks = list(handler.stream("GET", "/db/backup?fmt=sql", {}, b"")[2])
        assert max(map(len, chunks)) < 200_000
        local_api("POST", "/db/load", b"".join(chunks))
        query = "SELECT quote(a), b, c, d, quote(e) FROM t"
        assert local_api.query(query).values == in_process(handler).query(query).values


def test_shutdown_interrupts_waiting_writes(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path) as server, ExitStack() as stack:
        assert server._running is not None
        running = server._running.running
        writer = server._running.service.database.writer

        def send(_: SqliteSession) -> None:
            for _number in range(3):
                client = stack.enter_context(closing(HTTPConnection("127.0.0.1", server.port)))
                client.request("POST", "/db/execute", json.dumps([QUERY_TO_STOP]))
            wait_until(lambda: len(running) == 3, what="three queries run")

        writer.exclusively(send)
        server.stop()
    EmbeddedServer(tmp_path).start().stop()
