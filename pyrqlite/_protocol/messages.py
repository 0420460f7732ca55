"""The messages of rqlite's API: statements as JSON, and their results.

JSON is written and read by orjson if it is installed, otherwise by the standard library. Both give the same values.
`dumps` raises UnicodeEncodeError for texts with lone surrogates.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pyrqlite._protocol.errors import statement_error
from pyrqlite.errors import DatabaseError, InternalError
from pyrqlite.types import Value

try:
    import orjson
except ImportError:
    orjson = None  # type: ignore[assignment]


Rows = list[tuple[Any, ...]]
Item = str | list[Any]


def item(text: str, values: Sequence[Value] = ()) -> Item:
    """Return a statement and its values as a part of a request's body."""
    if not values:
        return text
    if bytes not in map(type, values):
        return [text, *values]
    return [text, *[_blob_literal(value) if type(value) is bytes else value for value in values]]


def _blob_literal(value: bytes) -> str:
    # The server takes such a text for a blob. An array of integers, its other form, is twice as large.
    return f"x'{value.hex()}'"


# Answers


@dataclass(slots=True)
class Result:
    """The server's result of one statement.

    `columns` is None if the statement returns no rows. `types` are the declared types in lower case; for columns
    without one the server guesses from the first row, or leaves them empty.
    """

    columns: list[str] | None
    types: list[str]
    values: list[list[Any]]
    last_insert_id: int | None
    rows_affected: int
    error: str | None

    def check(self) -> Result:
        """Return the result; raise the statement's error if there is one."""
        if self.error is not None:
            raise statement_error(self.error)
        return self


@dataclass(slots=True)
class Answer:
    """The answer to a request. `error` says that the whole call failed: the server reports that with status 200."""

    results: list[Result]
    error: str | None = None


def parse_answer(body: bytes) -> Answer:
    """Parse the answer of `/db/execute`, `/db/query` or `/db/request`; raise InternalError for anything else."""
    try:
        data = loads(body)
        results = [
            Result(
                each.get("columns"),
                each.get("types") or [],
                each.get("values") or [],
                each.get("last_insert_id"),
                each.get("rows_affected", 0),
                each.get("error"),
            )
            for each in data["results"]
        ]
    except (ValueError, TypeError, KeyError, AttributeError):
        start = body[:200].decode(errors="replace")
        raise InternalError(
            f"the node's answer is not rqlite's: {start!r}; check the address"
        ) from None
    return Answer(results, data.get("error"))


def decode_rows(result: Result) -> Rows:
    """Return the rows of a result in the server's own form, as exact as it allows."""
    real = [kind in ("real", "float", "double") for kind in result.types]
    return [
        tuple(_decode(value, is_real) for value, is_real in zip(row, real, strict=True))
        for row in result.values
    ]


def _decode(value: Any, is_real: bool) -> Value:
    # Lists are blobs; integers beyond 64 bits are REALs without a fraction.
    if isinstance(value, list):
        return bytes(value)
    if isinstance(value, bool):
        return int(value)
    if isinstance(value, int) and (is_real or not -(2**63) <= value < 2**63):
        return float(value)
    return value  # type: ignore[no-any-return]


def first_error(results: Sequence[Result]) -> DatabaseError | None:
    """Return the error of the first statement that failed, or None."""
    for result in results:
        if result.error is not None:
            return statement_error(result.error)
    return None


# JSON


def _std_dumps(value: Any) -> bytes:
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return text.encode()  # UnicodeEncodeError for lone surrogates


def _std_loads(data: bytes | str) -> Any:
    try:
        return json.loads(data)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _fast_dumps(value: Any) -> bytes:
    try:
        return orjson.dumps(value)
    except TypeError:
        # For lone surrogates and values that JSON cannot hold, the standard library has better errors.
        return _std_dumps(value)


def _fast_loads(data: bytes | str) -> Any:
    try:
        return orjson.loads(data)
    except orjson.JSONDecodeError:
        return _std_loads(data)  # which reads 9.0e+999, SQLite's infinity


dumps = _std_dumps if orjson is None else _fast_dumps
loads = _std_loads if orjson is None else _fast_loads
