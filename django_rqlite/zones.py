"""Generate SQL that computes a time zone's UTC offset in seconds.

The data comes from the TZif files that `zoneinfo` uses (RFC 8536). Each file lists historical
transitions and their offsets, followed by a rule for all later times.
"""

from __future__ import annotations

import bisect
import datetime
import importlib.resources
import os
import re
import struct
import zoneinfo
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

_EPOCH = datetime.datetime(1970, 1, 1)
_BEGINNING = -62_135_596_800  # the year 1
_FIRST_YEAR = 1900
_NAME = r"(?:<[A-Za-z0-9+-]+>|[A-Za-z]+)"
_CLOCK = r"([+-]?\d+(?::\d+){0,2})"
_RULE = re.compile(rf"{_NAME}{_CLOCK}(?:{_NAME}{_CLOCK}?,([^,]+),([^,]+))?")
_DAYS_BEFORE = (0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334)


@dataclass(frozen=True)
class Transition:
    """An annual daylight saving transition.

    Its date is `day` (`MM-DD`) adjusted by the SQLite date `modifiers`. Its time is `seconds` after
    midnight UTC on that date.
    """

    day: str
    modifiers: tuple[str, ...]
    seconds: int

    def sql(self, value: str) -> str:
        """Return SQL for the time of this transition in the same year as `value`."""
        modifiers = "','".join([*self.modifiers, f"{self.seconds} seconds"])
        return f"datetime(substr({value},1,4)||'-{self.day}','{modifiers}')"


@dataclass(frozen=True)
class DstRule:
    """The rule for UTC offsets, in seconds, after a zone's last listed transition.

    `daylight` applies from `start` to `end` each year, and `standard` applies otherwise. A zone
    without daylight saving time sets only `standard`.
    """

    standard: int
    daylight: int | None = None
    start: Transition | None = None
    end: Transition | None = None

    def sql(self, value: str) -> str:
        """Return SQL for the offset at the UTC datetime `value`."""
        if self.start is None or self.end is None:
            return str(self.standard)
        start, end = self.start.sql(value), self.end.sql(value)
        operator = "AND" if _moment(self.start, 2001) < _moment(self.end, 2001) else "OR"
        return (
            f"CASE WHEN {value}>={start} {operator} {value}<{end} "
            f"THEN {self.daylight} ELSE {self.standard} END"
        )


@dataclass(frozen=True)
class Zone:
    """A time zone's history of UTC offsets.

    `moments` holds the transition times as Unix timestamps. `offsets[i]`, in seconds, applies from
    `moments[i - 1]` until `moments[i]`. `rule` applies after the last transition.
    """

    moments: tuple[int, ...]
    offsets: tuple[int, ...]
    rule: DstRule

    def offset_sql(self, value: str) -> str:
        """Return SQL for the offset at the UTC datetime `value`. The SQL repeats `value` often."""
        return _search_sql(value, self.moments, [*map(str, self.offsets), self.rule.sql(value)])

    @property
    def is_fixed(self) -> bool:
        """Whether the offset has never changed."""
        return not self.moments and self.rule.start is None


def _search_sql(value: str, moments: Sequence[int], results: Sequence[str]) -> str:
    """Return SQL that picks the entry of `results` for the period that contains `value`.

    `moments` holds the boundaries between the periods. The SQL is a binary search, written as
    nested CASE expressions.
    """
    if not moments:
        return results[0]
    middle = len(moments) // 2
    before = _search_sql(value, moments[:middle], results[: middle + 1])
    after = _search_sql(value, moments[middle + 1 :], results[middle + 1 :])
    return f"CASE WHEN {value}<'{_format_time(moments[middle])}' THEN {before} ELSE {after} END"


def _format_time(moment: int) -> str:
    """Format a Unix timestamp as a datetime string, omitting trailing `:00` fields for brevity."""
    text = str(_EPOCH + datetime.timedelta(seconds=moment))
    return text.removesuffix(":00").removesuffix(":00")


@lru_cache(maxsize=1024)
def zone(key: str) -> Zone:
    """Return the zone with this name. Raises ZoneInfoNotFoundError if there is none."""
    zoneinfo.ZoneInfo(key)  # validates the key before it is used as a path
    moments, offsets, footer = _parse(_read(key))
    rule = _parse_rule(footer) if footer else DstRule(offsets[-1])
    return _shortened(moments, offsets, rule)


def wall_offset_sql(timezone: Zone, value: str) -> str:
    """Return SQL for the offset at the local datetime `value`, like `zoneinfo` with `fold=0`.

    Skipped and ambiguous times both use the offset from before the transition.
    """
    offsets = [*timezone.offsets, timezone.rule.standard]
    moments = [
        moment + max(before, after)
        for moment, before, after in zip(timezone.moments, offsets, offsets[1:], strict=False)
    ]
    if timezone.moments:
        last = timezone.moments[-1]
        moments[-1] = last + max(timezone.offsets[-1], _offset_at(timezone.rule, last))
    rule_sql = _wall_rule_sql(timezone.rule, value)
    return _search_sql(value, moments, [*map(str, timezone.offsets), rule_sql])


def _wall_rule_sql(rule: DstRule, value: str) -> str:
    if rule.start is None or rule.end is None or rule.daylight is None:
        return rule.sql(value)
    ahead = max(rule.standard, rule.daylight)
    start = Transition(rule.start.day, rule.start.modifiers, rule.start.seconds + ahead)
    end = Transition(rule.end.day, rule.end.modifiers, rule.end.seconds + ahead)
    return DstRule(rule.standard, rule.daylight, start, end).sql(value)


def _read(key: str) -> bytes:
    for folder in zoneinfo.TZPATH:
        path = os.path.join(folder, *key.split("/"))
        if os.path.isfile(path):
            with open(path, "rb") as file:
                return file.read()
    package = ".".join(["tzdata", "zoneinfo", *key.split("/")[:-1]])
    return importlib.resources.files(package).joinpath(key.split("/")[-1]).read_bytes()


def _parse(data: bytes) -> tuple[list[int], list[int], str]:
    """Parse TZif data into n transition times, n + 1 offsets and the POSIX TZ rule string."""
    head = struct.Struct(">4sc15x6l")
    magic, version, *counts = head.unpack_from(data)
    if magic != b"TZif":
        raise ValueError("invalid time zone file: reinstall tzdata")
    width = 4
    position = head.size
    footer = ""
    if version != b"\0":  # version 2 and later repeat the data with 64-bit times
        is_utc, is_std, leaps, times, types, chars = counts
        position += times * 5 + types * 6 + chars + leaps * 8 + is_std + is_utc
        _, _, *counts = head.unpack_from(data, position)
        width = 8
        position += head.size
    is_utc, is_std, leaps, times, types, chars = counts
    moments = list(struct.unpack_from(f">{times}{'q' if width == 8 else 'l'}", data, position))
    position += times * width
    indexes = data[position : position + times]
    position += times
    kinds = [struct.unpack_from(">lBB", data, position + 6 * number) for number in range(types)]
    position += types * 6 + chars + leaps * (width + 4) + is_std + is_utc
    if width == 8:
        footer = data[position:].decode("ascii").strip("\n")
    first = next((offset for offset, is_daylight, _ in kinds if not is_daylight), kinds[0][0])
    return moments, [first, *(kinds[index][0] for index in indexes)], footer


def _parse_rule(text: str) -> DstRule:
    match = _RULE.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid time zone rule {text!r}: reinstall tzdata")
    standard = -_seconds(match[1])
    if match[3] is None:
        return DstRule(standard)
    daylight = -_seconds(match[2]) if match[2] else standard + 3600
    start, end = _parse_transition(match[3], standard), _parse_transition(match[4], daylight)
    return DstRule(standard, daylight, start, end)


def _seconds(clock: str) -> int:
    sign = -1 if clock.startswith("-") else 1
    parts = [int(part) for part in clock.lstrip("+-").split(":")]
    return sign * sum(part * unit for part, unit in zip(parts, (3600, 60, 1), strict=False))


def _parse_transition(text: str, offset: int) -> Transition:
    """Parse a POSIX TZ transition. `offset` is the UTC offset in effect before it."""
    day, _, clock = text.partition("/")
    seconds = (_seconds(clock) if clock else 7200) - offset
    if day.startswith("M"):
        month, week, weekday = map(int, day[1:].split("."))
        if week < 5:
            return Transition(f"{month:02d}-{7 * week - 6:02d}", (f"weekday {weekday}",), seconds)
        if month == 12:
            return Transition("12-25", (f"weekday {weekday}",), seconds)
        return Transition(f"{month + 1:02d}-01", ("-7 days", f"weekday {weekday}"), seconds)
    if day.startswith("J"):  # day of the year, not counting February 29
        number = int(day[1:])
        month = bisect.bisect_left(_DAYS_BEFORE, number)
        return Transition(f"{month:02d}-{number - _DAYS_BEFORE[month - 1]:02d}", (), seconds)
    return Transition("01-01", (f"{int(day)} days",), seconds)


def _shortened(moments: list[int], offsets: list[int], rule: DstRule) -> Zone:
    """Build a Zone, dropping no-op transitions and trailing transitions that `rule` predicts."""
    # The last transition marks the start of the rule, even if the offset does not change.
    kept = [
        index
        for index, moment in enumerate(moments)
        if (offsets[index] != offsets[index + 1] or moment == moments[-1]) and moment > _BEGINNING
    ]
    first = next(
        (index for index, moment in enumerate(moments) if moment > _BEGINNING), len(moments)
    )
    moments, offsets = [moments[p] for p in kept], [offsets[first], *(offsets[p + 1] for p in kept)]
    expected = sorted(_moments_of(rule, moments[-1])) if moments else []
    while len(moments) > 1 and _rule_predicts(rule, expected, moments[-2:], offsets[-2:]):
        moments, offsets = moments[:-1], offsets[:-1]
    # The rule gives the offset after the last transition.
    return Zone(tuple(moments), tuple(offsets[:-1]), rule)


def _rule_predicts(
    rule: DstRule, expected: list[int], moments: Sequence[int], offsets: Sequence[int]
) -> bool:
    """Return whether `rule` makes the second of two consecutive transitions redundant.

    The rule must give the same offsets before and after that transition, and must have no
    transition of its own between the two. `expected` lists the rule's transition times.
    """
    between = expected[
        bisect.bisect_right(expected, moments[0]) : bisect.bisect_left(expected, moments[1])
    ]
    return not between and list(offsets) == [
        _offset_at(rule, moments[1] - 1),
        _offset_at(rule, moments[1]),
    ]


def _moments_of(rule: DstRule, last: int) -> list[int]:
    if rule.start is None or rule.end is None:
        return []
    years = range(_FIRST_YEAR, _year(last) + 2)
    return [_moment(transition, year) for year in years for transition in (rule.start, rule.end)]


def _offset_at(rule: DstRule, moment: int) -> int:
    if rule.start is None or rule.end is None or rule.daylight is None:
        return rule.standard
    year = _year(moment)
    start, end = _moment(rule.start, year), _moment(rule.end, year)
    if start < end:
        return rule.daylight if start <= moment < end else rule.standard
    return rule.standard if end <= moment < start else rule.daylight


def _year(moment: int) -> int:
    return (_EPOCH + datetime.timedelta(seconds=moment)).year


def _moment(transition: Transition, year: int) -> int:
    """Return the Unix timestamp of `transition` in `year`."""
    day = datetime.date.fromisoformat(f"{year}-{transition.day}")
    for modifier in transition.modifiers:
        number = int(modifier.removeprefix("weekday ").removesuffix(" days"))
        if modifier.startswith("weekday"):
            day += datetime.timedelta((number - day.isoweekday()) % 7)
        else:
            day += datetime.timedelta(number)
    return (day - _EPOCH.date()).days * 86_400 + transition.seconds
