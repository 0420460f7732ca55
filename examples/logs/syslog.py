"""Syslog framing (RFC 6587) and message parsing (RFC 5424 and RFC 3164)."""

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

SEVERITIES = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
# In bytes. Longer messages are split.
MAX_MESSAGE = 65_536

_USER, _NOTICE = 1, 5  # RFC 3164 defaults for a message without a priority
_HALF_A_YEAR = 182 * 86_400
_EPOCH = datetime.fromtimestamp(0, UTC)
_MICROSECOND = timedelta(microseconds=1)
_COUNT = re.compile(rb"([1-9]\d{0,8}) (?=<)")
_PRIORITIES = {f"<{n:0{width}}": divmod(n, 8) for n in range(192) for width in (1, 2, 3)}
# The possessive quantifiers `++` and `*+` avoid backtracking.
_PARAMETER = r' [^ =\]"]++="[^"\\]*+(?:\\.[^"\\]*+)*"'
_FIELD = r"(?:- |([^ ]++) )"
_RFC5424 = re.compile(
    rf'1 {_FIELD * 5}(?:-|((?:\[[^ =\]"]++(?:{_PARAMETER})*\])+))(?: (.*)|)', re.DOTALL
)
_RFC3164 = re.compile(
    r"([A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d|\d{4}-\d\d-\d\dT\S+) "
    # `logger` leaves the host out when it writes to /dev/log.
    r"(?:(?!\S+: |[^\s\[]+\[\S*\]:)(\S+) )?"
    r"(?:([^\s:\[]+)(?:\[([^\]\s]*)\])?: ?)?(.*)",
    re.DOTALL,
)
_MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]


class Message(NamedTuple):
    """A parsed syslog message. Missing text fields are empty strings."""

    severity: int
    is_parsed: bool  # if False, `message` holds the entire input
    sent: int | None  # the sender's time, in microseconds since 1970
    facility: int
    host: str
    app: str
    pid: str
    msgid: str
    data: str  # raw structured data; see `structured_data`
    message: str


def parse(octets: bytes, sender: str, arrival: float) -> Message:
    """Parse a message received from the address `sender` at the Unix time `arrival`.

    Input in an unknown format is kept unparsed, with the sender's address as its host.
    """
    text = octets.decode("utf-8", "backslashreplace").rstrip("\r\n\0").replace("\0", "\\0")
    priority, bracket, rest = text.partition(">")
    if not bracket or priority not in _PRIORITIES:
        return Message(_NOTICE, False, None, _USER, sender, "", "", "", "", text)
    facility, severity = _PRIORITIES[priority]
    if match := _RFC5424.fullmatch(rest):
        time, host, app, pid, msgid, data, message = match.groups("")
        sent = _rfc3339(time)
    elif match := _RFC3164.fullmatch(rest):
        time, host, app, pid, message = match.groups("")
        sent = _rfc3339(time) if time[0].isdigit() else _without_year(time, arrival // 60 * 60)
        msgid = data = ""
    else:
        return Message(severity, False, None, facility, sender, "", "", "", "", text)
    # rsyslog begins the message with a space, others with a byte order mark.
    message = message.removeprefix(" ").removeprefix("\ufeff")
    return Message(severity, True, sent, facility, host or sender, app, pid, msgid, data, message)


def _rfc3339(text: str) -> int | None:
    try:
        return (datetime.fromisoformat(text).astimezone(UTC) - _EPOCH) // _MICROSECOND
    except ValueError, OverflowError:  # overflow: the UTC year would be 0 or 10000
        return None


@lru_cache  # many lines share a timestamp
def _without_year(text: str, arrival: float) -> int | None:
    """Parse an RFC 3164 timestamp, assuming local time and the year closest to `arrival`."""
    month, day, clock = text[:3], text[4:6], text[7:]
    year = datetime.fromtimestamp(arrival).year
    for candidate in (year, year - 1, year + 1):
        try:
            date = f"{candidate}-{_MONTHS.index(month) + 1:02}-{int(day):02}"
            time = datetime.fromisoformat(f"{date}T{clock}")
        except ValueError:  # no such day, at least in this year
            continue
        if abs(time.timestamp() - arrival) < _HALF_A_YEAR:
            return round(time.timestamp()) * 1_000_000
    return None


def structured_data(data: str) -> dict[str, dict[str, str | list[str]]]:
    """Parse structured data into `{element: {name: value}}`. Repeated names map to lists."""
    elements: dict[str, dict[str, str | list[str]]] = {}
    for element in re.finditer(rf'\[([^ =\]"]+)((?:{_PARAMETER})*)\]', data, re.DOTALL):
        parameters = elements.setdefault(element[1], {})
        for name, quoted in re.findall(
            r' ([^ =\]"]+)="([^"\\]*(?:\\.[^"\\]*)*)"', element[2], re.DOTALL
        ):
            value = re.sub(r'\\(["\\\]])', r"\1", quoted)
            before = parameters.get(name)
            if before is None:
                parameters[name] = value
            elif isinstance(before, list):
                before.append(value)
            else:
                parameters[name] = [before, value]
    return elements


def iso(microseconds: int) -> str:
    """Format microseconds since 1970 as an ISO 8601 timestamp in UTC."""
    time = _EPOCH + microseconds * _MICROSECOND
    return time.isoformat(timespec="microseconds").replace("+00:00", "Z")


class Framer:
    """Splits a byte stream into length-prefixed or newline-terminated messages (RFC 6587)."""

    def __init__(self) -> None:
        self._rest = b""
        self._due = 0  # bytes remaining in the current length-prefixed message

    def feed(self, octets: bytes) -> list[bytes]:
        """Add received bytes and return any complete messages."""
        buffer = self._rest + octets
        start = 0
        messages = []
        while start < len(buffer):
            if not self._due and (count := _COUNT.match(buffer, start)):
                self._due = int(count[1])
                start = count.end()
            if self._due:
                end = following = start + (self._due if self._due < MAX_MESSAGE else MAX_MESSAGE)
                if end > len(buffer):
                    break
                self._due -= end - start
            else:
                end = buffer.find(b"\n", start, start + MAX_MESSAGE)
                following = end + 1
                if end < 0:
                    if len(buffer) - start < MAX_MESSAGE:
                        break
                    end = following = start + MAX_MESSAGE
            if end > start:
                messages.append(buffer[start:end])
            start = following
        self._rest = buffer[start:]
        return messages

    def end(self) -> list[bytes]:
        """Return the incomplete message left at the end of the stream, if any."""
        rest, self._rest = self._rest, b""
        return [rest] if rest else []
