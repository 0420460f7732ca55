"""Normalize responses so that they can be compared between servers."""

import gzip
import hashlib
import json
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from pyrqlite import quote_name
from tests.support.plain_http import PlainResponse

from .model import Compare, Step

# Headers that belong to rqlite's API. Date, Content-Length and Connection are transport details.
HEADERS = (
    "content-type",
    "content-encoding",
    "location",
    "www-authenticate",
    "x-content-type-options",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
    "access-control-allow-credentials",
    "x-rqlite-version",
    "x-rqlite-served-by",
)
NUMBER = r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?"
MASKS = (
    (re.compile(rf'("(?:raft_index|sequence_number)":\s*){NUMBER}'), r"\g<1>0"),
    (re.compile(r'("(?:version|commit)":\s*)"[^"]*"'), r'\g<1>"VERSION"'),
    (re.compile(r'("time_s":\s*)"[^"]*"'), r'\g<1>"TIME"'),
)
LONG = 8000  # bodies with more characters are abridged
TIME = (re.compile(rf'("time":\s*){NUMBER}'), r"\g<1>0")


@dataclass(frozen=True)
class NormalizedResponse:
    """The compared parts of a response: status, API headers and body."""

    status: int
    headers: str
    body: Any


def normalize(step: Step, response: PlainResponse, url: str) -> NormalizedResponse:
    """Mask the values that depend on the server at `url`, such as addresses, versions and timings."""
    headers = []
    for name in HEADERS:
        if (value := response.header(name)) is not None:
            shown = "VERSION" if name == "x-rqlite-version" else _without_addresses(value, url)
            headers.append(f"{name}: {shown}")
    return NormalizedResponse(response.status, "\n".join(headers), _body(step, response, url))


def _body(step: Step, response: PlainResponse, url: str) -> Any:
    text = _without_addresses(response.body.decode("utf-8", "backslashreplace"), url)
    masks = [*MASKS, TIME] if "timings" in step.target or "/db/" not in step.target else MASKS
    for pattern, replacement in masks:
        text = pattern.sub(replacement, text)

    match step.compare, response.status:
        case Compare.NOTHING, _:
            return None
        case Compare.DATABASE, 200:
            return database_content(response.body)
        case Compare.COLUMNS, 200:
            return without_values(response.json)
        case Compare.KEYS, 200:
            document = json.loads(text)
            return {key: look_up(document, key) for key in step.keys}
    if len(text) > LONG:
        digest = hashlib.sha256(text.encode()).hexdigest()
        return {"begins": text[:300], "length": len(text), "sha256": digest}
    return text


def _without_addresses(text: str, url: str) -> str:
    text = text.replace(urlsplit(url).netloc, "HTTP-ADDRESS")
    return re.sub(r"(?:127\.0\.0\.1|localhost):[0-9]+", "RAFT-ADDRESS", text)


def database_content(body: bytes) -> Any:
    """Return a backup's compression, journal mode (from the file header) and content."""
    compressed = body.startswith(b"\x1f\x8b")
    data = gzip.decompress(body) if compressed else body
    if not data.startswith(b"SQLite format 3\0"):
        return {"compressed": compressed, "text": data.decode("utf-8")}

    with closing(sqlite3.connect(":memory:")) as connection:
        connection.deserialize(data[:18] + b"\1\1" + data[20:])  # a file in memory has no WAL
        return {
            "compressed": compressed,
            "format": list(data[18:20]),
            "user_version": connection.execute("PRAGMA user_version").fetchone()[0],
            "content": table_contents(connection),
        }


def table_contents(connection: sqlite3.Connection) -> dict[str, Any]:
    """The schema of a database, and the rows of its ordinary tables as SQL literals."""

    def query(sql: str) -> list[list[Any]]:
        return list(map(list, connection.execute(sql)))

    schema = query("SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY type, name")
    rows = {}
    for kind, name, _, sql in schema:
        if kind == "table" and not sql.startswith("CREATE VIRTUAL"):
            columns = query(f"PRAGMA table_info({quote_name(name)})")
            literals = ", ".join(f"quote({quote_name(column[1])})" for column in columns)
            rows[name] = query(f"SELECT {literals} FROM {quote_name(name)}")
    return {"schema": schema, "rows": rows}


def without_values(document: Any) -> Any:
    """Replace each non-empty row list in a response document with "some"."""
    for result in document["results"]:
        for key in ("values", "rows"):
            if result.get(key):
                result[key] = "some"
    return document


def look_up(document: Any, key: str) -> Any:
    """Return the value at a dotted path, or "absent". A ":kind" suffix selects its type name."""
    path, _, kind = key.partition(":")
    for part in path.split("."):
        if not isinstance(document, dict) or part not in document:
            return "absent"
        document = document[part]
    return type(document).__name__ if kind else document
