"""Send test requests to the embedded server, in-process or over HTTP."""

import json
from collections.abc import Callable, Mapping
from dataclasses import astuple
from typing import Any

from rqlite_embedded import Handler
from tests.support.plain_http import PlainClient, PlainResponse


class Reply(PlainResponse):
    """A response, with shortcuts for the results in it."""

    @property
    def results(self) -> Any:
        assert self.status == 200, self
        return self.json["results"]

    @property
    def values(self) -> Any:
        """The rows of a response that has a single result."""
        (result,) = self.results
        return result["values"]

    @property
    def refusal(self) -> tuple[int, str]:
        return self.status, self.body.decode()


# Takes the arguments of `Handler.handle`, and returns the status, the headers and the body.
Handle = Callable[[str, str, Mapping[str, str], bytes], tuple[int, Any, bytes]]


class ApiClient:
    """A test client. Its shortcuts ask for errors as plain text, unless `q` sets `errors`."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    def __call__(
        self,
        method: str,
        target: str,
        body: bytes | list[Any] = b"",
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        status, received, content = self._handle(method, target, headers or {}, content)
        return Reply(status, tuple(dict(received).items()), content)

    def execute(self, *statements: Any, q: str = "") -> Reply:
        return self("POST", f"/db/execute?{q}&errors=v1", list(statements))

    def query(self, *statements: Any, q: str = "") -> Reply:
        return self("POST", f"/db/query?{q}&errors=v1", list(statements))

    def request(self, *statements: Any, q: str = "") -> Reply:
        return self("POST", f"/db/request?{q}&errors=v1", list(statements))

    def column(self, sql: str) -> list[Any]:
        """Run a query and return the values in its first column."""
        (result,) = self.query(sql).results
        assert "error" not in result, result
        return [row[0] for row in result.get("values", [])]


def in_process(handler: Handler) -> ApiClient:
    """Return a test client that calls `handler` directly."""
    return ApiClient(handler.handle)


def over_http(client: PlainClient) -> ApiClient:
    """Return a test client that sends requests over HTTP."""
    return ApiClient(
        lambda method, target, headers, body: astuple(
            client.send(method, target, body or None, headers)
        )
    )
