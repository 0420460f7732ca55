"""Validation of query strings, request bodies and statement parameters."""

from typing import Any

import pytest

from tests.integration.embedded.api_client import ApiClient

NO_BLOB = "unsupported type: a BLOB is a list of numbers from 0 to 255"


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("timeout=5", "timeout is not a valid duration"),
        ("db_timeout=", "db_timeout is not a valid duration"),
        ("freshness=x", "freshness is not a valid duration"),
        ("linearizable_timeout=1d", "linearizable_timeout is not a valid duration"),
        ("freshness_strict", "freshness_strict requires freshness"),
        ("q=", "query parameter not set"),
    ],
)
def test_query_strings_that_are_refused(api: ApiClient, query: str, message: str) -> None:
    # The query string is validated before the route, permission and method.
    for method, path in (("GET", "/db/query"), ("PUT", "/nope")):
        reply = api(method, f"{path}?{query}")
        assert reply.refusal == (400, message + "\n")
        assert reply.header("content-type") == "text/plain; charset=utf-8"
        assert reply.header("x-content-type-options") == "nosniff"


def test_query_strings_that_are_accepted(api: ApiClient) -> None:
    assert api("GET", "/db/query?q=SELECT%201%2B1&q=x&level=NONE&timeout=1.5s&pretty2").values == [
        [2]
    ]
    assert api("GET", "/db/query?q=SELECT+%27%C3%A9%27&redirect=false&retries=-1").values == [["é"]]
    assert api("GET", "/db/query").json == {"results": []}


@pytest.mark.parametrize(
    "level",
    ["none&freshness=1ns&freshness_strict", "weak", "AUTO", "linearizable", "strong", "odd"],
)
def test_every_level_reads_the_leader(local_api: ApiClient, level: str) -> None:
    local_api.execute("CREATE TABLE t (a)", "INSERT INTO t VALUES (1)")
    assert local_api.query("SELECT a FROM t", q="level=" + level).values == [[1]]
    assert local_api.request("SELECT a FROM t", q="level=" + level).values == [[1]]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "invalid JSON body"),
        (b"[", "invalid JSON body"),
        (b'["SELECT 1"', "invalid JSON body"),
        (b'["SELECT 1",]', "invalid JSON body"),
        (b'["a" "b"]', "invalid JSON body"),
        (b'["a\x01"]', "invalid JSON body"),
        (b"[NaN]", "invalid JSON body"),
        (b"[" * 100_000, "invalid JSON body"),
        (b"[]", "no statements"),
        (b"null", "no statements"),
        (b"{}", "invalid request"),
        (b'["SELECT 1"] rest', "invalid request"),
        (b"{broken", "invalid JSON body"),
        (b"5", "invalid request"),
        (b"[5]", "invalid request"),
        (b'["SELECT 1", 5, broken', "invalid JSON body"),
        (b"[[]]", "invalid request"),
        (b"[[5]]", "invalid request"),
        (b'[["SELECT ?", 1e999]]', "invalid number"),
        (b'[["SELECT ?", [256]]]', NO_BLOB),
        (b'[["SELECT ?", [1.50]]]', NO_BLOB),
        (b'[["SELECT ?", ["a"]]]', NO_BLOB),
        (b'[["SELECT ?", [null]]]', NO_BLOB),
        (b'[["SELECT ?", {"a": {}}]]', NO_BLOB),
    ],
)
def test_bodies_that_are_refused(local_api: ApiClient, body: bytes, message: str) -> None:
    for path in ("/db/execute", "/db/query", "/db/request"):
        assert local_api("POST", path, body).refusal == (400, message + "\n")


def test_bodies_that_are_accepted(local_api: ApiClient) -> None:
    for body in (b' ["SELECT 1"] \n', b'[["SELECT 1"]]', b'["SELECT 1\\u0000 rest"]'):
        assert local_api("POST", "/db/query", body).values == [[1]]
    mixed = local_api("POST", "/db/query", b'["SELECT 1",["SELECT ?",2]]').results
    assert [result["values"] for result in mixed] == [[[1]], [[2]]]


@pytest.mark.parametrize(
    ("statement", "row"),
    [
        (["SELECT ?, ?", 1, 2, "too many"], [1, 2]),
        (["SELECT ?2, ?1", 1, 2], [2, 1]),
        (["SELECT :a, @a, $a", {"a": 1, "b": 2, "c": 3}], [1, 1, 1]),
        (["SELECT :a, ?", {"a": 1}, 5], [1, 5]),
        (["SELECT :a, :b", {"b": 2, "c": 3}], [None, 2]),
        (["SELECT ?", {"": 7}], [7]),
    ],
)
def test_arguments(local_api: ApiClient, statement: list[Any], row: list[Any]) -> None:
    assert local_api.query(statement).values == [row]
    assert local_api.request(statement).values == [row]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (["SELECT ?, ?", 1], "not enough args to execute query: want 2 got 1"),
        (["SELECT ?"], "not enough args to execute query: want 1 got 0"),
        (["SELECT ?3", 1], "not enough args to execute query: want 3 got 1"),
        (["SELECT :a", {":a": 1}], 'name ":a" does not begin with a letter'),
        (["SELECT :a", {"_a": 1}], 'name "_a" does not begin with a letter'),
    ],
)
def test_arguments_that_are_refused(
    local_api: ApiClient, statement: list[Any], message: str
) -> None:
    for api in (local_api.execute, local_api.query, local_api.request):
        assert api(statement).results == [{"error": message}]


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/nope", 404),
        ("GET", "/db", 404),
        ("GET", "/db/Query", 404),
        ("GET", "/bootx", 404),
        ("GET", "/db/queryXYZ?q=SELECT+1", 200),
        ("GET", "/%64b/query?q=SELECT+1", 200),
        ("HEAD", "/db/query", 405),
        ("GET", "/db/execute", 405),
        ("GET", "/db/request", 405),
        ("POST", "/db/backup", 405),
        ("GET", "/db/load", 405),
        ("GET", "/boot", 405),
        ("POST", "/status", 405),
        ("POST", "/nodes", 405),
        ("PUT", "/leader", 405),
        ("GET", "/remove", 405),
        ("OPTIONS", "/anything", 200),
        ("OPTIONS", "/db/query?timeout=x", 200),
        ("GET", "/", 404),
    ],
)
def test_routes_and_methods(api: ApiClient, method: str, path: str, status: int) -> None:
    reply = api(method, path)
    assert reply.status == status
    if status in (404, 405):
        assert reply.body == b""
    assert reply.header("access-control-allow-methods") == "OPTIONS, GET, POST, DELETE"
    assert reply.header("access-control-allow-headers") == "Content-Type"
    assert reply.header("x-rqlite-version").startswith("v10.")
