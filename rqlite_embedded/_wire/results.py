"""Statement results, and JSON encoding that matches rqlited's output."""

import codecs
import json
from base64 import b64encode
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from rqlite_embedded._wire.values import Row, format_float

type Chunks = Generator[bytes]  # a streamed body; either exhaust it or close it

encode_string: Callable[[str], str] = json.encoder.encode_basestring
_encode: Callable[[Any], str] = json.JSONEncoder(
    ensure_ascii=False, check_circular=False, separators=(",", ":")
).encode
_FEW_ROWS = 8
_NATIVE = frozenset((int, str, bool, type(None)))
_HTML = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}


def _mark_as_invalid(error: UnicodeError) -> tuple[bytes, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "\ufffd".encode() * (error.end - error.start), error.end


# Lone surrogates stand for bytes that are not UTF-8.
codecs.register_error("rqlite_embedded.mark", _mark_as_invalid)


@dataclass
class ResultFormat:
    """The result format options requested in the query string."""

    associative: bool = False
    blob_array: bool = False
    errors: str = ""  # "v1" or "v2" selects only one form of errors


@dataclass(frozen=True)
class Failure:
    """A statement's error. `extended_code` is 0 if the error did not come from SQLite."""

    message: str
    extended_code: int = 0
    v1_message: str = ""  # the text of the `error` field, if it differs from `message`

    @property
    def code(self) -> int:
        """SQLite's primary result code."""
        return self.extended_code & 0xFF


@dataclass
class QueryResult:
    """A query's result. `types` holds each column's declared or inferred type in lowercase."""

    columns: list[str] = field(default_factory=list)
    types: list[str] = field(default_factory=list)
    values: list[Row] = field(default_factory=list)
    failure: Failure | None = None
    time: float = 0.0


@dataclass
class ExecuteResult:
    """The result of a write that returns no rows."""

    last_insert_id: int = 0
    rows_affected: int = 0
    failure: Failure | None = None
    time: float = 0.0


type Result = QueryResult | ExecuteResult


def encode_results(results: Sequence[Result], shape: ResultFormat) -> str:
    """Encode `results` as a JSON list."""
    objects = ("{" + ",".join(_members(result, shape)) + "}" for result in results)
    return "[" + ",".join(objects) + "]"


def encode_response(
    results: str = "[]",
    *,
    error: str = "",
    time: float = 0.0,
    sequence_number: int = 0,
    raft_index: int = 0,
) -> str:
    """Return the JSON text of a response. `results` must already be encoded as JSON.

    The other fields are omitted if they are empty or zero.
    """
    text = '{"results":' + results
    if error:
        text += ',"error":' + encode_string(error)
    if time:
        text += ',"time":' + format_float(time)
    if sequence_number:
        text += f',"sequence_number":{sequence_number}'
    if raft_index:
        text += f',"raft_index":{raft_index}'
    return text + "}"


def finish(text: str, *, pretty: bool = False) -> bytes:
    """Encode JSON as UTF-8 with Go's HTML escaping, and indent it if `pretty` is true."""
    if pretty:
        text = json.dumps(json.loads(text), ensure_ascii=False, indent=4)
    for character, escape in _HTML.items():
        text = text.replace(character, escape)
    return text.encode("utf-8", "rqlite_embedded.mark")


def _members(result: Result, shape: ResultFormat) -> Iterator[str]:
    if isinstance(result, QueryResult):
        yield from _rows_members(result, shape)
    else:
        if result.last_insert_id:
            yield f'"last_insert_id":{result.last_insert_id}'
        if result.rows_affected:
            yield f'"rows_affected":{result.rows_affected}'

    if result.time:
        yield '"time":' + format_float(result.time)
    if result.failure:
        yield from _error_members(result.failure, shape)
    elif shape.associative and isinstance(result, ExecuteResult):
        yield '"rows":null'


def _error_members(failure: Failure, shape: ResultFormat) -> Iterator[str]:
    if shape.errors != "v2":
        yield '"error":' + encode_string(failure.v1_message or failure.message)

    if shape.errors != "v1":
        details: dict[str, object] = {"message": failure.message}
        if failure.extended_code:
            details["sqlite"] = {"code": failure.code, "extended_code": failure.extended_code}
        yield '"error_v2":' + _encode(details)


def _rows_members(result: QueryResult, shape: ResultFormat) -> Iterator[str]:
    if result.columns and shape.associative:
        types = dict(zip(result.columns, result.types, strict=True))
        yield '"types":' + _encode(dict(sorted(types.items())))
    elif result.columns:
        yield f'"columns":[{",".join(map(encode_string, result.columns))}]'
        yield f'"types":[{",".join(map(encode_string, result.types))}]'

    rows = _encode_rows(result.values, result.columns, shape)
    if shape.associative:
        yield f'"rows":[{rows}]'
    elif rows:
        yield f'"values":[{rows}]'


def _encode_rows(rows: list[Row], columns: list[str], shape: ResultFormat) -> str:
    if not rows:
        return ""
    encoders = _ENCODERS[shape.blob_array]

    if shape.associative:
        # Keys are sorted, and the last column wins if names are duplicated.
        places = {name: i for i, name in enumerate(columns)}
        keys = [(encode_string(name) + ":", places[name]) for name in sorted(places)]
        lines = []
        for row in rows:
            line = ",".join([key + encoders[type(row[i])](row[i]) for key, i in keys])
            lines.append(line)
        return "{" + "},{".join(lines) + "}"

    # The C encoder has a setup cost and cannot format floats or BLOBs as rqlited does.
    if len(rows) > _FEW_ROWS:
        kinds = {kind for row in rows for kind in map(type, row)}
        if kinds <= _NATIVE:
            return _encode(rows)[1:-1]

    lines = []
    for row in rows:
        line = ",".join([encoders[type(value)](value) for value in row])
        lines.append(line)
    return "[" + "],[".join(lines) + "]"


_BASE: dict[type, Callable[[Any], str]] = {
    int: int.__repr__,
    float: format_float,
    str: encode_string,
    bool: lambda value: "true" if value else "false",
    type(None): lambda _: "null",
    memoryview: lambda value: encode_string(str(value, "utf-8", "surrogateescape")),
}
_ENCODERS: dict[bool, dict[type, Callable[[Any], str]]] = {  # keyed by `blob_array`
    False: _BASE | {bytes: lambda value: f'"{b64encode(value).decode()}"'},
    True: _BASE | {bytes: lambda value: "[" + ",".join(map(str, value)) + "]"},
}
