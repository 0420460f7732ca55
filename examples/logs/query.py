"""The query language: `login -GET host:fisher severity<=warning since:1h "exact phrase"`."""

import re
from datetime import datetime
from typing import NamedTuple

from .syslog import SEVERITIES

HELP = """All words and "exact phrases" must match. `-word` excludes a word; `word*` matches a prefix.
host:NAME  app:NAME         the sending host or application
severity<=warning           warnings and worse; also severity:info, severity>=notice
is:unparsed                 input that is not valid syslog
since:1h  until:2026-12-18  arrival time: an age (s, m, h, d), or a date with an optional time (T10:30)"""

FOREVER = 253_402_300_799_000_000  # the end of the year 9999, in microseconds since 1970
_ALL = frozenset(range(8))
_ALIASES = {"error": "err", "warn": "warning", "critical": "crit", "panic": "emerg"}
_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_TERM = re.compile(
    r'(-?)(?:(host|app|is|since|until|severity(?=[:<>=]))(:|<=?|>=?|=))?("[^"]*"\*?|[^\s"]*)'
)


class QueryError(ValueError):
    """An invalid query. `start` and `end` are the character offsets of the invalid part."""

    def __init__(self, message: str, start: int, end: int) -> None:
        super().__init__(message)
        self.start, self.end = start, end


class Query(NamedTuple):
    """A parsed query. `match` is an FTS5 expression, or None if there are no search terms."""

    match: str | None = None
    severities: frozenset[int] = _ALL
    since: int = 0  # microseconds since 1970
    until: int = FOREVER

    @property
    def full_match(self) -> str | None:
        """The FTS5 expression including the severity filter, or None if every line matches."""
        if self.severities == _ALL:
            return self.match
        words = " OR ".join(SEVERITIES[severity] for severity in sorted(self.severities))
        level = f"level : ({words or 'none'})"
        return level if self.match is None else f"{level} AND ({self.match})"


def parse(text: str, now: float) -> Query:
    """Parse a query string. Raises `QueryError` if it is invalid."""
    wanted: list[str] = []
    unwanted: list[str] = []
    severities = _ALL
    since = 0
    until = FOREVER
    position = 0
    while position < len(text):
        if text[position].isspace():
            position += 1
            continue
        term = _TERM.match(text, position)
        assert term is not None  # the pattern also matches the empty string
        start, position = position, term.end()
        minus, field, operator, value = term.groups()
        if not value:
            if text[position : position + 1] == '"':
                raise QueryError("the quotation mark is not closed", position, len(text))
            raise QueryError("a word is missing here", start, max(position, start + 1))
        if operator not in (None, ":", "=") and field != "severity":
            raise QueryError(f"write {field}:{value}", start, position)
        try:
            if field == "severity":
                selected = _parse_severities(operator, value)
                severities &= _ALL - selected if minus else selected
            elif field in ("since", "until"):
                if minus:
                    raise ValueError(f"{field} cannot be excluded")
                time = min(max(_parse_time(value, now), 0), FOREVER)
                since, until = (time, until) if field == "since" else (since, time)
            else:
                (unwanted if minus else wanted).append(_words(field, value))
        except ValueError as error:
            raise QueryError(str(error), start, position) from None
    match = " AND ".join(wanted) or ("level : all" if unwanted else None)
    if unwanted:
        match = f"({match}) NOT ({' OR '.join(unwanted)})"
    return Query(match, severities, since, until)


def _words(field: str | None, value: str) -> str:
    if field == "is":
        if value != "unparsed":
            raise ValueError("write is:unparsed")
        return "level : unparsed"
    star = "*" if value.endswith("*") else ""
    words = value.removesuffix("*").strip('"').replace("\0", " ")
    if not any(character.isalnum() for character in words):
        raise ValueError("the search term contains no letters or digits")
    if star and len(words) < 3:
        raise ValueError("write at least three letters before the *")
    return f'{{{field or "host app message"}}} : "{words}"{star}'


def _parse_severities(operator: str, value: str) -> frozenset[int]:
    name = _ALIASES.get(value.lower(), value.lower())
    if name not in SEVERITIES:
        raise ValueError(f"severity must be one of {', '.join(SEVERITIES)}")
    number = SEVERITIES.index(name)
    if operator.startswith("<"):
        return frozenset(range(number + (operator == "<=")))
    if operator.startswith(">"):
        return frozenset(range(number + (operator == ">"), 8))
    return frozenset([number])


def _parse_time(value: str, now: float) -> int:
    if ago := re.fullmatch(r"(\d{1,9})([smhd])", value):
        return round((now - int(ago[1]) * _SECONDS[ago[2]]) * 1_000_000)
    try:
        return round(datetime.fromisoformat(value).timestamp() * 1_000_000)
    except ValueError, OverflowError:
        raise ValueError(
            "write a time as 90s, 15m, 1h, 7d, 2026-12-18 or 2026-12-18T10:30"
        ) from None
