"""The messages of rqlite's API: statements as JSON, and their results.

JSON is written and read by orjson if it is installed, otherwise by the standard library. Both give the same values.
`dumps` raises UnicodeEncodeError for texts with lone surrogates.

JSON has no blobs, and the server writes a REAL without a fraction like an integer. Without `wire_statement` and
`decode_rows`, such values could not be sent, or would come back with the wrong type. An *item* is one element of a
request's list: an SQL text, or a list of the text and its values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, cast

from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite.errors import DatabaseError, InternalError
from pyrqlite.types import Value

try:
    import orjson
except ImportError:
    orjson = None  # type: ignore[assignment]


Rows = list[tuple[Any, ...]]
WireStatement = str | list[Any]

_BLOB_LITERAL = re.compile(r"x'(?:[0-9a-f]{2})*'")


def wire_statement(text: str, values: Sequence[Value] = ()) -> WireStatement:
    """Return a statement and its values as a part of a request's body."""
    if not values:
        return text
    for value in values:
        if type(value) is bytes:
            return [
                text,
                *[_blob_literal(each) if type(each) is bytes else each for each in values],
            ]
    return [text, *values]


def parts_of(statement: WireStatement) -> tuple[str, list[Value]]:
    """Return the text and the values that the server finds in an `wire_statement`."""
    text, *values = [statement] if isinstance(statement, str) else statement
    return text, [
        bytes.fromhex(each[2:-1]) if type(each) is str and _BLOB_LITERAL.fullmatch(each) else each
        for each in values
    ]


def _blob_literal(value: bytes) -> str:
    # The server takes such a text for a blob. An array of integers, its other form, is twice as large.
    return f"x'{value.hex()}'"


# Answers


class _NewList:
    """The default of an attribute: an empty list for each instance that asks."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        return self if instance is None else vars(instance).setdefault(self._name, [])


@dataclass(init=False)
class WireResult:
    """The server's result of one statement.

    `columns` is None if the statement returns no rows. `types` are the declared types in lower case; for columns
    without one the server guesses from the first row, or leaves them empty.
    """

    # The fields are named as in the server's JSON. It omits empty ones, so each needs a default.
    columns: list[str] | None = None
    types: list[str] = cast("Any", _NewList())
    values: list[list[Any]] = cast("Any", _NewList())
    last_insert_id: int | None = None
    rows_affected: int = 0
    error: str | None = None

    def __init__(
        self,
        columns: list[str] | None,
        types: list[str],
        values: list[list[Any]],
        last_insert_id: int | None,
        rows_affected: int,
        error: str | None,
    ) -> None:
        self.columns, self.types, self.values = columns, types, values
        self.last_insert_id, self.rows_affected, self.error = last_insert_id, rows_affected, error

    def check(self) -> WireResult:
        """Return the result; raise the statement's error if there is one."""
        if self.error is not None:
            raise statement_error(self.error)
        return self


@dataclass(slots=True)
class BatchResult:
    """The answer to a request. `error` says that the whole call failed: the server reports that with status 200."""

    results: list[WireResult]
    error: str | None = None
    # What tells the server that has run the statements from the others; None if that is not known.
    server: Hashable | None = None


_new = object.__new__


def parse_batch_result(body: bytes) -> BatchResult:
    """Parse the answer of `/db/execute`, `/db/query` or `/db/request`; raise InternalError for anything else."""
    try:
        data = loads(body)
        results = []
        for each in data["results"]:
            # A commit has dozens of results, and most are not read. So their fields are not copied.
            result = _new(WireResult)
            result.__dict__ = each
            results.append(result)
    except (ValueError, TypeError, KeyError, AttributeError):
        start = body[:200].decode(errors="replace")
        raise InternalError(
            f"the node's answer is not rqlite's: {start!r}; check the address"
        ) from None
    return BatchResult(results, data.get("error"))


def decode_rows(result: WireResult) -> Rows:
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


def first_error(results: Sequence[WireResult]) -> DatabaseError | None:
    """Return the error of the first statement that failed, or None."""
    for result in results:
        if result.error is not None:
            return statement_error(result.error)
    return None


# JSON

# `json.dumps` with options makes a new encoder for each call.
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def _std_dumps(value: Any) -> bytes:
    return _encode(value).encode()  # UnicodeEncodeError for lone surrogates


def _std_loads(data: bytes | str) -> Any:
    try:
        # Given bytes, `json.loads` first guesses their encoding.
        return json.loads(data if isinstance(data, str) else data.decode("utf-8", "surrogatepass"))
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
