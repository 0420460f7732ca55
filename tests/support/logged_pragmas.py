"""Fail any test whose requests put a PRAGMA into the Raft log that rqlite 10.11.2 denies.

A newer node would skip that entry when it replays the log, even if the test's server accepts it.
"""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from functools import cache

import apsw
import pytest

from pyrqlite._transport.sans_io import Request
from rqlite_embedded._store.authorizer import WRITER_PRAGMAS

_LOGGED_PATHS = ("/db/execute", "/db/request")
# Keeping larger requests until the end of a test would distort the tests that measure memory.
_MAX_BYTES = 1 << 18
# A dry run sends this as a wire statement of its own, and nothing depends on its result.
_MAY_FAIL = "PRAGMA cache_spill = 16384"
_STRING_OR_COMMENT = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_PRAGMA = re.compile(
    r"""(?:^|;)\s*pragma\s+(?:["`\[]?\w+["`\]]?\s*\.\s*)?["`\[]?(\w+)["`\]]?\s*([=(]?)"""
)
_TABLE = re.compile(r"""\b(?:from|join|,)\s*(?:\w+\.)?["`\[]?pragma_(\w+)["`\]]?""")


@cache
def _has_table(pragma: str) -> bool:
    """Return whether SQLite has the table. For any other, each version reports that it is missing."""
    with closing(apsw.Connection(":memory:")) as plain:
        return plain.pragma("table_info", f"pragma_{pragma}") is not None


def denied_pragmas(body: bytes) -> set[str]:
    """Return the denied PRAGMAs in the statements of a request."""
    denied = set()
    for statement in json.loads(body):
        sql = statement if isinstance(statement, str) else statement[0]
        if sql == _MAY_FAIL:
            continue

        sql = _STRING_OR_COMMENT.sub(" ", sql).lower()
        # A table's argument never sets a value.
        tables = [(name, "") for name in _TABLE.findall(sql) if _has_table(name)]
        for name, has_argument in _PRAGMA.findall(sql) + tables:
            allowed = WRITER_PRAGMAS.without_argument
            if has_argument:
                allowed = WRITER_PRAGMAS.with_argument
            if name not in allowed:
                denied.add(name)
    return denied


@pytest.fixture(autouse=True)
def no_denied_pragma_is_logged() -> Iterator[None]:
    bodies = []
    initialize = Request.__init__

    def record(request: Request, *args, **kwargs) -> None:
        initialize(request, *args, **kwargs)
        body = request.body or b""
        is_logged = request.path in _LOGGED_PATHS and len(body) <= _MAX_BYTES
        if is_logged and b"pragma" in body.lower():
            bodies.append(body)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Request, "__init__", record)
        yield

    denied = set().union(*map(denied_pragmas, bodies))
    assert not denied, f"the driver has logged PRAGMAs that rqlite denies: {sorted(denied)}"
