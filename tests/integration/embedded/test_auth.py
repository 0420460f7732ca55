"""Authentication and permissions in the embedded server."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from rqlite_embedded import EmbeddedServer, Options
from rqlite_embedded._api.auth import CredentialsError, CredentialStore
from tests.integration.embedded.api_client import ApiClient, over_http
from tests.support.plain_http import PlainClient, basic_authorization

USERS = [
    {"username": "all", "password": "secret", "perms": ["all"]},
    {"username": "reader", "password": "p:w", "perms": ["query", "status"]},
    {"username": "both", "password": "b", "perms": ["query", "execute"]},
    {"username": "nobody", "password": "n", "perms": []},
    {"username": "*", "perms": ["ready"]},
]
PERMISSIONS = {
    ("POST", "/db/execute"): {"execute"},
    ("GET", "/db/query"): {"query"},
    ("POST", "/db/request"): {"query", "execute"},
    ("GET", "/db/backup"): {"backup"},
    ("POST", "/db/load"): {"load"},
    ("POST", "/boot"): {"load"},
    ("POST", "/snapshot"): {"snapshot"},
    ("GET", "/status"): {"status"},
    ("GET", "/nodes"): {"status"},
    ("GET", "/debug/vars"): {"status"},
    ("GET", "/leader"): {"leader-ops"},
    ("POST", "/leader"): {"leader-ops"},
    ("DELETE", "/remove"): {"remove"},
    ("GET", "/readyz"): {"ready"},
}


def basic_auth_header(name: str, password: str) -> dict[str, str]:
    return {"Authorization": basic_authorization(name, password)}


@pytest.fixture
def api(tmp_path: Path) -> Iterator[ApiClient]:
    file = tmp_path / "auth.json"
    file.write_text(json.dumps(USERS))
    with (
        EmbeddedServer(None, Options(auth=str(file))) as server,
        PlainClient(server.url) as client,
    ):
        yield over_http(client)


def test_each_endpoint_requires_its_permissions(api: ApiClient) -> None:
    own = {
        "all": None,
        "reader": {"query", "status"},
        "both": {"query", "execute"},
        "nobody": set(),
    }
    passwords = {"all": "secret", "reader": "p:w", "both": "b", "nobody": "n"}
    for (method, path), wanted in PERMISSIONS.items():
        for name, permissions in own.items():
            allowed = permissions is None or wanted <= permissions | {"ready"}
            reply = api(method, path, headers=basic_auth_header(name, passwords[name]))
            assert (reply.status != 401) is allowed, (method, path, name)
            assert allowed or reply.body == b""


def test_invalid_credentials_are_rejected(api: ApiClient) -> None:
    for headers in (
        {},
        basic_auth_header("all", "wrong"),
        basic_auth_header("", ""),
        basic_auth_header("*", ""),
        {"Authorization": "Bearer x"},
        {"Authorization": "Basic !"},
        {"Authorization": basic_auth_header("all", "secret")["Authorization"].rstrip("=")},
    ):
        reply = api("GET", "/db/query?q=SELECT+1", headers=headers)
        assert reply.refusal == (401, "")
        assert reply.header("www-authenticate") == 'Basic realm="rqlite"'
        assert reply.header("access-control-allow-credentials") == "true"
        # A wrong password does not revoke the permissions that all users have.
        assert api("GET", "/readyz", headers=headers).status == 200


def test_the_permission_is_checked_before_the_method_and_after_the_query_string(
    api: ApiClient,
) -> None:
    assert api("GET", "/db/execute").status == 401
    assert api("GET", "/nope").status == 404
    assert api("GET", "/db/query?timeout=x").status == 400
    assert api("OPTIONS", "/db/query").status == 200


def test_permissions_are_optional(tmp_path: Path) -> None:
    file = tmp_path / "auth.json"
    file.write_text('[{"username": "a", "password": "b"}]')
    assert not CredentialStore.load(str(file)).allow(basic_authorization("a", "b"), "query")


@pytest.mark.parametrize(
    "text",
    [
        *("", "{}x", "5", '["x"]', '[{"perms": 5}]'),
        '[{"username": "a", "password": null, "perms": ["all"]}]',
        '[{"username": "a", "password": 5}]',
        '[{"username": null}]',
    ],
)
def test_files_that_are_refused(tmp_path: Path, text: str) -> None:
    file = tmp_path / "auth.json"
    file.write_text(text)
    with pytest.raises(CredentialsError, match="expected a JSON list of users"):
        CredentialStore.load(str(file))


def test_unauthenticated_body_is_not_kept(tmp_path: Path) -> None:
    file = tmp_path / "auth.json"
    file.write_text(json.dumps(USERS))
    with (
        EmbeddedServer(None, Options(auth=str(file))) as server,
        socket.create_connection(("127.0.0.1", server.port), timeout=10) as client,
    ):
        client.sendall(
            b"POST /db/execute HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        for _ in range(20):
            client.sendall(b"10000\r\n" + b"x" * 0x10000 + b"\r\n")
        # The body is still incomplete.
        assert client.recv(100).startswith(b"HTTP/1.1 401 ")
