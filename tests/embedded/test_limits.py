"""Time and size limits that keep one client from blocking or exhausting the server."""

from __future__ import annotations

import json
import select
import socket
import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from math import inf
from pathlib import Path
from tempfile import TemporaryFile
from unittest.mock import Mock

import apsw
import pytest

from rqlite_embedded import EmbeddedServer, Options, extensions, open_database, queued
from rqlite_embedded import server as server_module
from rqlite_embedded.body import BodyError, RequestStatement, parse_body
from rqlite_embedded.execution import ALONE, BatchError, StatementBatch, run_mixed
from rqlite_embedded.queued import Settings
from rqlite_embedded.session import SqliteSession, TimedOut
from tests.embedded.api_client import ApiClient, in_process, over_http
from tests.embedded.processes import wait_until
from tests.support.plain_http import PlainClient

ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c"
SOON = "db_timeout=20ms"
LATER = "db_timeout=600ms"  # long enough for a short statement to run first


def test_a_query_that_takes_too_long(api: ApiClient) -> None:
    late = {"error": "query timeout"}
    assert api.query(ENDLESS, "SELECT 1", q=SOON).results == [late, late]
    assert api.request(ENDLESS, q=SOON).results == [late]
    assert api.query(ENDLESS, q=SOON + "&associative").results == [{"rows": [], **late}]
    assert api.query(ENDLESS, q=SOON + "&transaction").json == {
        "results": [],
        "error": "sql: transaction has already been committed or rolled back",
    }
    for send in (api.query, api.execute, api.request):
        assert send("SELECT 1", "CREATE TABLE t (a)", q="db_timeout=1ns").json == {
            "results": [],
            "error": "context deadline exceeded",
        }
    assert api.query("SELECT 1", q="db_timeout=1h").values == [[1]]
    assert api.query("SELECT 1").values == [[1]]


def test_a_write_that_takes_too_long(api: ApiClient) -> None:
    api.execute("CREATE TABLE t (a)")
    late = {"error": "execute timeout"}
    first, slow = "INSERT INTO t VALUES (1)", f"INSERT INTO t {ENDLESS}"
    assert api.execute(first, slow, first, q=LATER).results[1:] == [late, late]
    assert api.column("SELECT a FROM t") == [1]
    assert api.execute(first, slow, first, q=LATER + "&transaction").results[1:] == [late]
    assert api.request(first, slow, first, q=LATER + "&transaction").results[1:] == [late]
    assert api.request(first, ENDLESS, first, q=LATER + "&transaction").results[1:] == [
        {"error": "query timeout"}
    ]
    assert api.column("SELECT a FROM t") == [1]
    assert api.execute(first).results == [{"last_insert_id": 2, "rows_affected": 1}]


@pytest.mark.parametrize("endpoint", ["query", "request"])
def test_long_queries_do_not_block_other_clients(served: EmbeddedServer, endpoint: str) -> None:
    body = json.dumps([ENDLESS]).encode()
    head = f"POST /db/{endpoint} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    address = ("127.0.0.1", served.port)
    busy = [socket.create_connection(address) for _ in range(4)]
    try:
        for client in busy:
            client.sendall(head.encode() + body)
        with PlainClient(served.url) as short:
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
def test_client_disconnect_cancels_the_statement(served: EmbeddedServer, endpoint: str) -> None:
    sql = ENDLESS if endpoint == "query" else f"CREATE TABLE u AS {ENDLESS}"
    body = json.dumps([sql]).encode()
    with socket.create_connection(("127.0.0.1", served.port), timeout=10) as client:
        client.sendall(b"POST /db/%b HTTP/1.1\r\nHost: x\r\n" % endpoint.encode())
        client.sendall(b"Content-Length: %d\r\n\r\n" % len(body) + body)
        client.shutdown(socket.SHUT_WR)
        response = b""
        while received := client.recv(65536):
            response += received
    assert response.endswith(b'{"results":[{"error":"context canceled"}]}')


def test_disconnected_clients_are_cleaned_up(served: EmbeddedServer) -> None:
    assert served._running is not None
    server, service = served._running
    with PlainClient(served.url) as client:
        over_http(client).execute("CREATE TABLE t (a)")
    wait_until(lambda: not server._connections)
    service.database.stop_late()
    with PlainClient(served.url) as client:
        assert over_http(client).column("SELECT a FROM t") == []


def test_statements_have_a_time_limit() -> None:
    with (
        EmbeddedServer(None, Options(time_limit=0.05)) as server,
        PlainClient(server.url) as client,
    ):
        api = over_http(client)
        assert api.query(ENDLESS).results == [{"error": "query timeout"}]
        slow = ENDLESS.replace("count(*)", "count(hex(zeroblob(16000000)))")  # few, slow steps
        assert api.query(slow).results == [{"error": "query timeout"}]
        assert api.execute(f"CREATE TABLE u AS {ENDLESS}").results == [{"error": "execute timeout"}]
        assert api.execute("CREATE TABLE t (a)").results == [{}]


def test_a_result_does_not_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "_MAX_RESULT", 1_000_000)
    rows = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT {} FROM c"
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        api = over_http(client)
        for endless in (rows.format("x"), rows.format("zeroblob(100000)")):
            assert api.query(endless).results == [{"error": "the result is too large: use LIMIT"}]
        assert api.query("SELECT zeroblob(300000)").results[0]["error"] == "string or blob too big"
        assert len(api.query(rows.format("x") + " LIMIT 5000").values) == 5000


@pytest.mark.slow
@pytest.mark.parametrize("form", ["", "associative", "blob_array", "associative&blob_array"])
def test_spooled_results_match_in_memory_results(
    local: ApiClient, remote: ApiClient, form: str
) -> None:
    long = "replace(hex(zeroblob(400000)), '0', '<é')"
    columns = (
        "NULL",
        "zeroblob(1500001)",
        "CAST(x'41ff' AS TEXT)",
        f"1.5, {long}",
        f"{long} AS a, 1 AS a",
    )
    numbers = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20000) "
    queries = [f"SELECT {column}" for column in columns]
    queries += [numbers + "SELECT x, hex(x), iif(x = 9000, zeroblob(2000000), x / 2.0) AS y FROM c"]
    queries += [
        numbers + "SELECT iif(x > 3, x'41', NULL) AS b, 'abcdefghijklmnopqrstuvwxyz' FROM c"
    ]
    for send in ("query", "request"):
        expected = getattr(local, send)(*queries, q=form)
        assert getattr(remote, send)(*queries, q=form).body == expected.body
    infinite = [numbers + "SELECT iif(x = 20000, -9e999, x), hex(zeroblob(50)) FROM c"]
    refusal = local.query(*infinite, q=form).refusal
    assert refusal[0] == 500
    assert remote.query(*infinite, q=form).refusal == refusal


def test_regexp_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(extensions, "_REGEXP_TIMEOUT", 0.05)
    with open_database(extensions=True) as handler:
        api = in_process(handler)
        assert api.query("SELECT 'abc' REGEXP 'b.', 'abc' REGEXP '^b', NULL REGEXP 'a'").values == [
            [1, 0, None]
        ]
        late = api.query(["SELECT ? REGEXP '^(a|a)*$'", "a" * 50 + "!"]).results
        assert late == [{"error": "the regular expression timed out: simplify the pattern"}]


def test_fts3_tokenizer_is_not_authorized(api: ApiClient) -> None:
    for send in (api.query, api.execute):
        (result,) = send(["SELECT FTS3_Tokenizer('mine', ?)", [65] * 8]).results
        assert "not authorized" in result["error"]
    assert "error" not in api.execute("CREATE VIRTUAL TABLE f USING fts4(a)").results[0]


@pytest.mark.parametrize("bad_sql", ["BEGIN", "PRAGMA synchronous=0", f"INSERT INTO t {ENDLESS}"])
def test_a_bad_queued_request_does_not_affect_the_next(bad_sql: str) -> None:
    # On a busy machine, a short limit could also abort the next request.
    limit = 0.5 if ENDLESS in bad_sql else 60
    options = Options(time_limit=limit, queue=Settings(batch_size=2, timeout=60))
    with EmbeddedServer(None, options) as server, PlainClient(server.url) as client:
        api = over_http(client)
        api.execute("CREATE TABLE t (a)")
        api.execute(bad_sql, q="queue")
        assert api.execute("INSERT INTO t VALUES (1)", q="queue&wait&timeout=10s").status == 200
        assert api.column("SELECT a FROM t") == [1]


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


def test_large_results_share_a_spool_file(
    monkeypatch: pytest.MonkeyPatch, local: ApiClient, remote: ApiClient
) -> None:
    new_file = Mock(wraps=TemporaryFile)
    monkeypatch.setattr("rqlite_embedded.results.TemporaryFile", new_file)
    queries = [f"SELECT {number}, hex(zeroblob(400000))" for number in range(8)]
    queries += ["SELECT 1 WHERE 0", "SELECT nope", "VALUES (1), (2.5)"]
    assert remote.query(*queries).body == local.query(*queries).body
    assert new_file.call_count == 1


def test_statement_count_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "_MAX_STATEMENTS", 2)
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        api = over_http(client)
        for path in ("query", "execute", "execute?queue", "request", "sql"):
            assert api("POST", f"/db/{path}", ["SELECT 1"] * 2).status == 200
            refusal = api("POST", f"/db/{path}", ["SELECT 1"] * 3).refusal
            assert refusal == (400, "too many statements: the limit is 2\n")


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
    run_mixed(session, StatementBatch(statements, transaction=True), ALONE)
    assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == []
    session.close()


def test_a_snapshot_after_an_interrupt(served: EmbeddedServer, remote: ApiClient) -> None:
    assert served._running is not None
    remote.execute("CREATE TABLE t (a)")
    served._running[1].database.writer.exclusively(lambda session: session.connection.interrupt())
    assert remote("POST", "/snapshot").status == 200


def test_large_body_is_refused_at_its_first_bad_statement(local: ApiClient) -> None:
    assert local("POST", "/db/query", b"[" + b"[]," * 100_000).refusal == (400, "invalid request\n")


@pytest.mark.parametrize(
    "rest", ["", "]", ",]", '"a"', '"a",]', '"a" "a"]', '"a"\n,\t["SELECT ?", "\\ud800"] ]x']
)
def test_large_and_small_bodies_are_parsed_alike(local: ApiClient, rest: str) -> None:
    short, long = (local("POST", "/db/query", f"[{' ' * n}{rest}".encode()) for n in (0, 100_000))
    assert long == short


@pytest.mark.parametrize(
    "pattern",
    [
        "((a{60}){60}){60}",
        pytest.param("a" * 600, id="long"),
        "(a{400}[(]){400,}",
        r"(a{400}\(){400}",
        "(a{400})(?#(){400}",
        "(a{400})(?i){400}",
        "(a{400}[[:alpha:](]){400}",
        "(?x)(a{4 00}) {4 00}",
        "(" * 17 + "a" + ")+" * 17,
    ],
)
def test_regexp_size_limit(pattern: str) -> None:
    usual = r"(?i)^(\w{8}(-\w{4}){3}-\w{12}|(\d{1,3}\.){3}\d{1,3}|.{1,100000})$"
    with open_database(extensions=True) as handler:
        reply = in_process(handler).query(*(["SELECT 'a' REGEXP ?", p] for p in (pattern, usual)))
    assert reply.results[0] == {"error": "invalid regular expression: too large"}
    assert reply.results[1]["values"] == [[1]]


def test_regexp_can_be_interrupted() -> None:
    with pytest.raises(apsw.InterruptError):
        extensions._regexp(Mock(is_interrupted=True), "^(a|a)*$", "a" * 50 + "!")


def test_parameter_count_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "_MAX_STATEMENTS", 10)
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        api, many = over_http(client), [7] * 100_000
        assert api.query(["SELECT length(?)", many]).values == [[100_000]]
        for q in ("", "queue"):
            refusal = api.execute(["SELECT 1", *many], q=q).refusal
            assert refusal == (400, "too many arguments in one statement\n")


@pytest.mark.parametrize(
    "rest",
    [
        *('1, null ,"]"', "[], [ 1 , 2 ]", '{ "a" : [1], "b":2.5}, {}', "[1,2.5]", "[-1]", "[[1]]"),
        *("", "1 2", "1:2", "[1,]", "[,1]", "[1}", "{1:2}", '{"a"}', '{"a",1}', "[", "NaN"),
    ],
)
def test_parameter_limit_does_not_change_parsing(rest: str) -> None:
    def parse(limit: float) -> object:
        try:
            return parse_body(f'[["a",{" " * 200_000}{rest}], "b"]'.encode(), limit)
        except BodyError as exc:
            return str(exc)

    assert parse(100) == parse(inf)


def test_a_load_has_a_time_limit(local: ApiClient) -> None:
    local.execute("CREATE TABLE t AS " + ENDLESS.replace("count(*)", "x") + " LIMIT 5000")
    with EmbeddedServer(None, Options(time_limit=-1)) as server, PlainClient(server.url) as client:
        api = over_http(client)
        assert api("POST", "/db/load", b"SELECT 1").json["error"] == "context deadline exceeded"
        assert b"-time-limit" in api("POST", "/db/load", local("GET", "/db/backup").body).body


def test_queue_size_limit() -> None:
    write = Mock()
    queue = queued.WriteQueue(Settings(timeout=3600), write)
    queue.put(queued.QueueEntry([RequestStatement("large")], queued._MAX_SIZE))
    queue.put(queued.QueueEntry([RequestStatement("small")], 1))
    write.assert_called_once_with([RequestStatement("large")])
    queue.close(-1)


def test_a_snapshot_does_not_wait_if_its_client_has_left(
    monkeypatch: pytest.MonkeyPatch, served: EmbeddedServer
) -> None:
    monkeypatch.setattr("rqlite_embedded.writer._CHECK", 0.001)
    assert served._running is not None
    database = served._running[1].database
    with pytest.raises(BatchError, match="busy"):
        database.writer.exclusively(
            lambda _: database.checkpoint(StatementBatch([], is_gone=lambda: True))
        )


def test_a_long_blob_as_text_keeps_its_characters(remote: ApiClient) -> None:
    text = "a" + "€" * 50_000
    reply = remote.query(["SELECT CAST(? || x'e282' AS BLOB)", text])
    assert reply.values == [[text + "\ufffd\ufffd"]]


def test_a_server_leaves_no_threads() -> None:
    before = set(threading.enumerate())
    with EmbeddedServer() as server, PlainClient(server.url) as client:
        over_http(client).query(ENDLESS, q=SOON)
    wait_until(lambda: set(threading.enumerate()) <= before)


def test_a_dump_sends_long_values_in_chunks(local: ApiClient) -> None:
    values = "randomblob(500000) a, hex(randomblob(250000)) || '''' b, 1.5 c, NULL d, x'' e"
    with open_database() as handler:
        in_process(handler).execute(f"CREATE TABLE t AS SELECT {values}")
        chunks = list(handler.stream("GET", "/db/backup?fmt=sql", {}, b"")[2])
        assert max(map(len, chunks)) < 200_000
        local("POST", "/db/load", b"".join(chunks))
        query = "SELECT quote(a), b, c, d, quote(e) FROM t"
        assert local.query(query).values == in_process(handler).query(query).values


def test_shutdown_interrupts_waiting_writes(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path) as server, ExitStack() as stack:
        assert server._running is not None
        writer = server._running[1].database.writer

        def send(_: SqliteSession) -> None:
            for _number in range(3):
                client = stack.enter_context(closing(HTTPConnection("127.0.0.1", server.port)))
                client.request("POST", "/db/execute", json.dumps([ENDLESS]))
            wait_until(lambda: writer.waiting == 3)

        writer.exclusively(send)
        server.stop()
    EmbeddedServer(tmp_path).start().stop()
