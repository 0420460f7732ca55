"""Cases of the differential suite: sequences of raw requests, each on an empty database."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum

from tests.support.rqlited import NodeOptions, User

JSON = "application/json"
Statement = str | Sequence[object]
PASSWORD = "secret"
ALL_PERMISSIONS = (
    *("all", "execute", "query", "backup", "load", "snapshot", "status", "ready", "remove"),
    *("leader-ops", "ui", "join", "join-read-only", "join-read-replica"),
)
BOTH = ("query", "execute")

# The server configurations. Each applies to both kinds of server.
PROFILES = {
    "plain": NodeOptions(),
    "fk": NodeOptions(foreign_keys=True),
    "origin": NodeOptions(extra=("-http-allow-origin", "https://example.org")),
    "auth": NodeOptions(
        users=(
            *(User(name, PASSWORD, (name,)) for name in ALL_PERMISSIONS),
            User("colon", "a:b:c", BOTH),
            User("ümlaut", "pässwörd", BOTH),
        )
    ),
    "star": NodeOptions(
        users=(
            User("*", "", ("query", "ready")),
            User("execute", PASSWORD, ("execute",)),
            User("all", PASSWORD, ("all",)),
        )
    ),
}


class Compare(Enum):
    """The part of a response body to compare. Status and headers are always compared."""

    TEXT = "every byte, but for times, addresses, versions and indexes"
    NOTHING = "nothing: the content is each server's own affair"
    COLUMNS = "the columns and types of each result: the values are SQLite's byte code"
    DATABASE = "the content of the SQLite file, compressed or not"
    KEYS = "the values of some keys of a JSON document"


@dataclass(frozen=True)
class Step:
    """One request in a case.

    Attributes:
        setup: The request must succeed, but its response is not recorded or compared.
        until: Repeat the request until the response body contains this string.
        keys: Dotted paths to compare, for `Compare.KEYS`.
        load_response: Send the previous response's body as the request body.
    """

    method: str
    target: str
    body: bytes | None = None
    headers: tuple[tuple[str, str], ...] = ()
    compare: Compare = Compare.TEXT
    setup: bool = False
    until: str = ""
    keys: tuple[str, ...] = ()
    load_response: bool = False

    def replace(self, **changes: object) -> Step:
        return replace(self, **changes)


class Case:
    """A uniquely named sequence of requests, and the server profile it needs."""

    def __init__(self, name: str, *steps: Step, profile: str = "plain") -> None:
        self.id = name
        self.steps = steps
        self.profile = profile


def get(target: str, **headers: str) -> Step:
    return Step("GET", target, headers=_headers(headers))


def post(target: str, body: str | bytes = b"", **headers: str) -> Step:
    """Return a POST step with a raw body. The content type defaults to JSON."""
    raw = body.encode() if isinstance(body, str) else body
    return Step("POST", target, raw, _headers({"Content_Type": JSON, **headers}))


def statements(endpoint: str, flags: str, items: Sequence[Statement]) -> Step:
    """POST a list of statements to an endpoint below /db/."""
    target = f"/db/{endpoint}?{flags}" if flags else f"/db/{endpoint}"
    return post(target, json.dumps(items, ensure_ascii=False, separators=(",", ":")))


def execute(*items: Statement, flags: str = "") -> Step:
    return statements("execute", flags, items)


def query(*items: Statement, flags: str = "") -> Step:
    return statements("query", flags, items)


def request(*items: Statement, flags: str = "") -> Step:
    return statements("request", flags, items)


def setup(*items: Statement) -> Step:
    """Statements that prepare a case."""
    return execute(*items).replace(setup=True)


def _headers(named: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    return tuple((name.replace("_", "-"), value) for name, value in named.items() if value)
