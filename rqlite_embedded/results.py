"""Statement results, and JSON encoding that matches rqlited's output."""

from __future__ import annotations

import codecs
import json
import re
from base64 import b64encode
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from tempfile import TemporaryFile
from typing import IO, Any

from .values import Row, Value, format_float

Chunks = Generator[bytes, None, None]  # a streamed body; either exhaust it or close it

encode_string: Callable[[str], str] = json.encoder.encode_basestring
_encode: Callable[[Any], str] = json.JSONEncoder(
    ensure_ascii=False, check_circular=False, separators=(",", ":")
).encode
_FEW_ROWS = 8
_CHUNK_SIZE = 1 << 16
_SLICE = 3 << 12  # slice length for large values; base64 needs a multiple of 3
_NATIVE = frozenset((int, str, bool, type(None)))
_HTML = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}


def _mark_as_invalid(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "\\ufffd" * (error.end - error.start), error.end


# Lone surrogates stand for bytes that are not UTF-8.
codecs.register_error("rqlite_embedded.mark", _mark_as_invalid)


@dataclass
class ResultFormat:
    """The result format options requested in the query string."""

    associative: bool = False
    blob_array: bool = False


class StoredRows:
    """The rows of a large result, encoded as JSON and stored in a temporary file.

    All results of a request share one file. The request's first `StoredRows` owns the file, and
    must be passed as `first` when the others are created.
    """

    def __init__(self, columns: list[str], shape: ResultFormat, first: StoredRows | None) -> None:
        self.infinity = ""  # "+Inf" or "-Inf" if a row holds a value that JSON cannot encode
        self._first = first
        self._file: IO[bytes] = first._file if first else TemporaryFile()  # noqa: SIM115 - __del__
        self._start = self._end = self._file.tell()
        self._columns = columns
        self._shape = shape

    def __del__(self) -> None:
        if self._first is None:
            self._file.close()

    def add(self, rows: list[Row], check_interrupt: Callable[[], None]) -> None:
        """Encode rows and append them to the file.

        Pass a large row by itself. It is then encoded in slices, which lets other threads run.
        """
        separator = "," if self._end > self._start else ""
        try:
            if len(rows) > 1:
                self._file.write(finish(separator + _encode_rows(rows, self._columns, self._shape)))
            else:
                self._file.write(separator.encode())
                for chunk in _encode_long_row(rows[0], self._columns, self._shape):
                    check_interrupt()
                    self._file.write(finish(chunk))
        except OverflowError as exc:
            self.infinity = str(exc)
        self._end = self._file.tell()

    def chunks(self) -> Iterator[bytes]:
        """Yield the stored JSON in chunks."""
        self._file.seek(self._start)
        yield from iter(
            lambda: self._file.read(min(_CHUNK_SIZE, self._end - self._file.tell())), b""
        )


@dataclass
class QueryResult:
    """A query's result. `types` holds each column's declared or inferred type in lowercase."""

    columns: list[str] = field(default_factory=list)
    types: list[str] = field(default_factory=list)
    values: list[Row] | StoredRows = field(default_factory=list)
    error: str = ""
    time: float = 0.0


@dataclass
class ExecuteResult:
    """The result of a write that returns no rows."""

    last_insert_id: int = 0
    rows_affected: int = 0
    time: float = 0.0


@dataclass
class ErrorResult:
    """The result of a failed statement."""

    error: str


Result = QueryResult | ExecuteResult | ErrorResult


def encode_results(results: Sequence[Result], shape: ResultFormat) -> str:
    """Encode `results` as a JSON list.

    Rows that are stored in a temporary file are represented by a NUL character, which
    `finish_stored` later replaces. Raises OverflowError if a value is infinite.
    """
    return "[" + ",".join(["{" + ",".join(_members(each, shape)) + "}" for each in results]) + "]"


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
    for character, escape in _HTML.items():
        if character in text:
            text = text.replace(character, escape)
    return (_indent(text) if pretty else text).encode("utf-8", "rqlite_embedded.mark")


def finish_stored(text: str, results: Iterable[Result]) -> Chunks:
    """Yield a JSON response in chunks, including the rows that are stored in a temporary file.

    Each NUL character in `text` marks the place where one result's stored rows are inserted.
    """
    first, *others = text.split("\0")
    yield finish(first)
    stored = [
        r.values for r in results if type(r) is QueryResult and isinstance(r.values, StoredRows)
    ]
    for rows, part in zip(stored, others, strict=True):
        yield from rows.chunks()
        yield finish(part)


def _members(result: Result, shape: ResultFormat) -> Iterator[str]:
    if isinstance(result, ErrorResult):
        yield '"error":' + encode_string(result.error)
        return
    if isinstance(result, QueryResult):
        yield from _rows_members(result, shape)
    else:
        if result.last_insert_id:
            yield f'"last_insert_id":{result.last_insert_id}'
        if result.rows_affected:
            yield f'"rows_affected":{result.rows_affected}'
    if result.time:
        yield '"time":' + format_float(result.time)
    if shape.associative and isinstance(result, ExecuteResult):
        yield '"rows":null'


def _rows_members(result: QueryResult, shape: ResultFormat) -> Iterator[str]:
    if result.columns and shape.associative:
        types = dict(zip(result.columns, result.types, strict=True))
        yield '"types":' + _encode(dict(sorted(types.items())))
    elif result.columns:
        yield f'"columns":[{",".join(map(encode_string, result.columns))}]'
        yield f'"types":[{",".join(map(encode_string, result.types))}]'
    values = result.values
    if isinstance(values, StoredRows) and values.infinity:
        raise OverflowError(values.infinity)
    rows = "\0" if isinstance(values, StoredRows) else _encode_rows(values, result.columns, shape)
    if rows or shape.associative:
        yield f'"{"rows" if shape.associative else "values"}":[{rows}]'
    if result.error:
        yield '"error":' + encode_string(result.error)


def _row_keys(columns: list[str], shape: ResultFormat) -> list[tuple[str, int]]:
    """Return a `(prefix, column index)` pair for each value in an encoded row.

    The prefix is `"name":` in the associative format, and empty otherwise.
    """
    if not shape.associative:
        return [("", i) for i in range(len(columns))]
    # Keys are sorted, and the last column wins if names are duplicated.
    places = {name: i for i, name in enumerate(columns)}
    return [(encode_string(name) + ":", places[name]) for name in sorted(places)]


def _encode_rows(rows: list[Row], columns: list[str], shape: ResultFormat) -> str:
    form = _ENCODERS[shape.blob_array]
    if shape.associative:
        keys = _row_keys(columns, shape)
        lines = [",".join([key + form[type(row[i])](row[i]) for key, i in keys]) for row in rows]
        return "{" + "},{".join(lines) + "}" if lines else ""
    # The C encoder has a setup cost and cannot format floats or BLOBs as rqlited does.
    if len(rows) > _FEW_ROWS and {kind for row in rows for kind in map(type, row)} <= _NATIVE:
        return _encode(rows)[1:-1]
    lines = [",".join([form[type(value)](value) for value in row]) for row in rows]
    return "[" + "],[".join(lines) + "]" if lines else ""


def _encode_long_row(row: Row, columns: list[str], shape: ResultFormat) -> Iterator[str]:
    yield "{" if shape.associative else "["
    for number, (key, i) in enumerate(_row_keys(columns, shape)):
        yield "," + key if number else key
        yield from _encode_slices(row[i], shape.blob_array)
    yield "}" if shape.associative else "]"


def _encode_slices(value: Value | memoryview, blob_array: bool) -> Iterator[str]:
    form = _ENCODERS[blob_array][type(value)]
    if not isinstance(value, (str, bytes, memoryview)) or len(value) <= _SLICE:
        yield form(value)
        return
    is_array = blob_array and isinstance(value, bytes)
    yield "[" if is_array else '"'
    slices: Iterable[Any] = (value[i : i + _SLICE] for i in range(0, len(value), _SLICE))
    if isinstance(value, memoryview):
        slices, form = codecs.iterdecode(slices, "utf-8", "surrogateescape"), encode_string
    for number, part in enumerate(slices):
        yield ("," if is_array and number else "") + form(part)[1:-1]
    yield "]" if is_array else '"'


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


def _indent(text: str) -> str:
    out: list[str] = []
    depth = 0
    for match in re.finditer(r'"(?:[^"\\]+|\\.)*+"|\[\]|\{\}|[\[\]{},:]|[^\[\]{},:"]+', text):
        token = match[0]
        if token in ("[", "{"):
            depth += 1
            out.append(token + "\n" + "    " * depth)
        elif token in ("]", "}"):
            depth -= 1
            out.append("\n" + "    " * depth + token)
        elif token == ",":
            out.append(",\n" + "    " * depth)
        else:
            out.append(": " if token == ":" else token)
    return "".join(out)
