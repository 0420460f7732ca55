"""Convert SQLite values according to their declared column types, as rqlited does."""

import codecs
import re
import time
from calendar import monthrange, timegm
from collections.abc import Sequence

type Value = int | float | str | bytes | None
type Row = Sequence[Value | memoryview]  # a memoryview is undecoded text, possibly invalid UTF-8

_DATES = frozenset(("date", "datetime", "timestamp", "timestamp with time zone"))
_CONVERTED = _DATES | {"boolean"}
_TEXTS = frozenset(("text", "json", ""))  # BLOBs in these columns are returned as text
_TEXT_PREFIXES = ("varchar", "varying character", "nchar", "native character", "nvarchar", "clob")
_INFERRED = {int: "integer", float: "real", str: "text", bytes: "blob", memoryview: "text"}
_ZERO_TIME = "0001-01-01T00:00:00Z"
_MILLISECONDS = 10**12
_CYCLE = 146_097 * 86_400  # the calendar repeats after 400 years
_MOMENT = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)"
    r"(?:[ T](\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?([+-]\d\d:\d\d)?)?)?",
    re.ASCII,
)


def _one_mark_per_byte(error: UnicodeError) -> tuple[str, int]:
    # Python's "replace" handler emits only one U+FFFD for a whole truncated sequence.
    assert isinstance(error, UnicodeDecodeError)
    return "\ufffd", error.start + 1


codecs.register_error("rqlite_embedded.replace", _one_mark_per_byte)


def replace_invalid_utf8(data: bytes) -> str:
    """Decode UTF-8, replacing each invalid byte with U+FFFD."""
    return data.decode("utf-8", "rqlite_embedded.replace")


def convert_rows(rows: list[Row], types: list[str]) -> list[Row]:
    """Convert the dates, booleans and BLOBs in `rows` to rqlited's representation.

    `types` lists the declared column types. Missing types are inferred from the first row and
    stored in `types`.
    """
    if not rows:
        return rows

    dates = [i for i, declared in enumerate(types) if declared in _CONVERTED]
    head = _convert_row(rows[0], types, dates)
    if "" in types:
        types[:] = [
            name or _INFERRED.get(type(value), "") for name, value in zip(types, head, strict=True)
        ]

    if len(rows) == 1:
        return [head]
    if not dates:
        kinds = {kind for row in rows for kind in map(type, row)}
        if bytes not in kinds:
            return rows
    return [head, *(_convert_row(row, types, dates) for row in rows[1:])]


def _convert_row(row: Row, types: list[str], dates: list[int]) -> Row:
    if not dates and bytes not in map(type, row):
        return row

    converted = list(row)
    for i in dates:
        converted[i] = _convert_declared(row[i], types[i])
    for i, value in enumerate(converted):
        if type(value) is bytes and (types[i] in _TEXTS or types[i].startswith(_TEXT_PREFIXES)):
            converted[i] = memoryview(value)
    return converted


def _convert_declared(value: Value | memoryview, declared: str) -> Value | memoryview:
    if type(value) is int:
        if declared == "boolean":
            return value > 0
        return _unix_time(value)

    if declared in _DATES:
        if isinstance(value, str):
            return _text_time(value)
        if isinstance(value, memoryview):
            return _text_time(str(value, "latin-1"))
    return value


def _unix_time(value: int) -> str | int:
    seconds = value
    nanoseconds = 0
    if abs(value) > _MILLISECONDS:
        # Reproduce rqlited's 64-bit integer overflow.
        wrapped = (value * 1_000_000 + 2**63) % 2**64 - 2**63
        seconds, nanoseconds = divmod(wrapped, 1_000_000_000)

    cycles, seconds = divmod(seconds, _CYCLE)
    moment = time.gmtime(seconds)
    year = moment.tm_year + cycles * 400
    if not 0 <= year <= 9999:
        return value

    fraction = f".{nanoseconds:09d}".rstrip("0").rstrip(".")
    return f"{year:04d}-{time.strftime('%m-%dT%H:%M:%S', moment)}{fraction}Z"


def _text_time(text: str) -> str | int:
    match = _MOMENT.fullmatch(text.removesuffix("Z"))
    if match is None:
        return _ZERO_TIME

    year = int(match[1])
    month = int(match[2])
    day = int(match[3])
    if not (1 <= month <= 12 and 1 <= day <= monthrange(year, month)[1]):
        return _ZERO_TIME

    hour = int(match[4] or 0)
    minute = int(match[5] or 0)
    second = int(match[6] or 0)
    if hour > 23 or minute > 59 or second > 59:
        return _ZERO_TIME

    offset = _offset(match[8] or "+00:00")
    if offset is None:
        return _ZERO_TIME
    hours, minutes = divmod(abs(offset), 60)
    if hours > 23:  # RFC 3339 has no such zone, so rqlited returns Unix time
        return timegm((year + 400, month, day, hour, minute - offset, second)) - _CYCLE
    zone = f"{match[8][0]}{hours:02d}:{minutes:02d}" if offset else "Z"

    nanosecond_digits = (match[7] or "")[:9]
    fraction = f".{nanosecond_digits}".rstrip("0").rstrip(".")
    return f"{match[1]}-{match[2]}-{match[3]}T{hour:02d}:{minute:02d}:{second:02d}{fraction}{zone}"


def _offset(zone: str) -> int | None:
    """Return a zone such as "-01:30" in minutes, or None if it is invalid."""
    hours = int(zone[1:3])
    minutes = int(zone[4:])
    if hours > 24 or minutes > 60:  # Go accepts hour 24 and minute 60
        return None

    offset = hours * 60 + minutes
    return -offset if zone[0] == "-" else offset


def format_float(value: float) -> str:
    """Format a float as Go's JSON encoder does. Infinity becomes a JSON string."""
    size = abs(value)
    if 1e-4 <= size < 1e16 or size == 0:
        return repr(value).removesuffix(".0")
    if size == float("inf"):
        return '"Infinity"' if value > 0 else '"-Infinity"'
    if 1e-6 <= size < 1e21:
        from decimal import Decimal  # rarely needed, slow to import

        return format(Decimal(repr(value)), "f")
    return repr(value).replace("e-0", "e-")
