"""The embedded server's status, readiness and cluster membership endpoints."""

import json

import pytest

from rqlite_embedded import EmbeddedServer
from tests.integration.embedded.api_client import ApiClient


def test_status(remote_api: ApiClient, http_server: EmbeddedServer) -> None:
    status = remote_api("GET", "/status").json
    assert status["build"]["version"] == remote_api("GET", "/nodes").header("x-rqlite-version")
    assert status["cluster"]["api_addr"] == http_server.url.removeprefix("http://")
    assert status["http"]["auth"] == "disabled"
    store = status["store"]
    assert store["raft"]["state"] == "Leader"
    assert store["leader"] == {"addr": store["addr"], "node_id": store["node_id"]}
    assert store["nodes"][0]["suffrage"] == "voter"
    assert store["ready"] is True
    assert store["open"] is True
    assert store["db_conf"] == {"fk_constraints": False}
    assert "node" in status
    assert store["sqlite3"]["pragmas"]["rw"]["journal_mode"] == "wal"
    assert store["sqlite3"]["pragmas"]["ro"]["foreign_keys"] == "0"


@pytest.mark.parametrize(
    ("key", "part"),
    [
        ("store.raft.state", "Leader"),
        ("store.ready", True),
        ("store.ready.deeper", True),
        ("store.nope", {}),
        ("nope", {}),
    ],
)
def test_parts_of_the_status(api: ApiClient, key: str, part: object) -> None:
    assert api("GET", f"/status?pretty&key={key}").json == part


def test_nodes(remote_api: ApiClient, http_server: EmbeddedServer) -> None:
    (node,) = remote_api("GET", "/nodes?ver=2").json["nodes"]
    assert node["api_addr"] == http_server.url
    assert node["reachable"] is node["leader"] is node["voter"] is True
    assert node["time"] > 0
    legacy = remote_api("GET", "/nodes?nonvoters").json
    assert legacy.keys() == {node["id"]}
    assert legacy[node["id"]].keys() == node.keys()
    assert remote_api("GET", "/leader").json.keys() == node.keys()


@pytest.mark.parametrize(
    ("query", "body", "status"),
    [
        ("", b"", 200),
        ("", b"{}", 200),
        ("wait", b"", 500),
        ("", b'{"id": "1"}', 500),
        ("", b'{"id": "other"}', 404),
        ("", b"[", 400),
        ("", b'{"id": 5}', 400),
        ("", b"[]", 400),
    ],
)
def test_stepping_down(api: ApiClient, query: str, body: bytes, status: int) -> None:
    headers = {"Content-Type": "application/json"}
    assert api("POST", f"/leader?{query}", body, headers).status == status
    assert api("GET", "/leader").json["leader"] is True


def test_the_only_node_stays_a_voter(local_api: ApiClient) -> None:
    assert local_api("POST", "/promote", b'{"id": "1"}').status == 200

    refused = local_api("POST", "/demote", b'{"id": "1"}')
    assert refused.status == 500
    assert "at least one voter" in refused.json["error"]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b'{"id": "other"}', 200),
        (b'{"id": 5}', 400),
        (b'{"id": "x", "y": "z"}', 400),
        (b"{}", 400),
        (b"[]", 400),
        (b"", 400),
    ],
)
def test_removing_nodes(api: ApiClient, body: bytes, status: int) -> None:
    assert api("DELETE", "/remove", body).refusal == (status, "")


def test_readiness(api: ApiClient) -> None:
    lines = "[+]node ok\n[+]leader ok\n[+]store ok\n"
    assert api("GET", "/readyz").refusal == (200, lines + "[+]db ok")
    assert api("GET", "/readyz?sync").refusal == (200, lines + "[+]sync ok\n[+]db ok")
    assert api("GET", "/readyz?noleader").refusal == (200, "[+]node ok")


def test_debug_vars(api: ApiClient) -> None:
    api.query("SELECT 1")
    assert api("GET", "/debug/vars").json["http"]["queries"] == 1
    assert api("GET", "/debug/vars?key=http").json.keys() == {"http"}
    assert api("GET", "/debug/vars?key=nope").json == {}


def test_compact_and_pretty_json(api: ApiClient) -> None:
    for target in ("/status", "/status?pretty", "/nodes", "/leader?pretty"):
        reply = api("GET", target)
        assert json.loads(reply.body)
        assert (b"\n    " in reply.body) is ("pretty" in target)
