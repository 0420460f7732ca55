"""Generate SQL that computes a time zone's UTC offset in seconds.

The data comes from the TZif files that `zoneinfo` uses (RFC 8536). Each file lists historical
transitions and their offsets, followed by a rule for all later times.
"""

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
        # In the southern hemisphere, daylight saving time spans the new year.
        is_within_year = _moment(self.start, 2001) < _moment(self.end, 2001)
        operator = "AND" if is_within_year else "OR"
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
        results = [*map(str, self.offsets), self.rule.sql(value)]
        return _search_sql(value, self.moments, results)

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

    results = [*map(str, timezone.offsets), _wall_rule_sql(timezone.rule, value)]
    return _search_sql(value, moments, results)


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

    *folders, name = key.split("/")
    package = ".".join(["tzdata", "zoneinfo", *folders])
    return importlib.resources.files(package).joinpath(name).read_bytes()


def _parse(data: bytes) -> tuple[list[int], list[int], str]:
    """Parse TZif data into n transition times, n + 1 offsets and the POSIX TZ rule string."""
    head = struct.Struct(">4sc15x6l")
    magic, version, *counts = head.unpack_from(data)
    if magic != b"TZif":
        raise ValueError("invalid time zone file: reinstall tzdata")

    width = 4
    time_format = "l"
    position = head.size
    if version != b"\0":  # version 2 and later repeat the data with 64-bit times
        utc_flags, std_flags, leaps, times, types, chars = counts
        position += times * 5 + types * 6 + chars + leaps * 8 + std_flags + utc_flags
        _, _, *counts = head.unpack_from(data, position)
        position += head.size
        width = 8
        time_format = "q"

    utc_flags, std_flags, leaps, times, types, chars = counts
    moments = list(struct.unpack_from(f">{times}{time_format}", data, position))
    position += times * width

    indexes = data[position : position + times]
    position += times

    kinds = [struct.unpack_from(">lBB", data, position + 6 * number) for number in range(types)]
    position += types * 6 + chars + leaps * (width + 4) + std_flags + utc_flags

    footer = ""
    if width == 8:
        footer = data[position:].decode("ascii").strip("\n")

    # The first standard offset applies before the first transition.
    standard_offsets = [offset for offset, is_daylight, _ in kinds if not is_daylight]
    first = standard_offsets[0] if standard_offsets else kinds[0][0]
    later = [kinds[index][0] for index in indexes]
    return moments, [first, *later], footer


def _parse_rule(text: str) -> DstRule:
    match = _RULE.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid time zone rule {text!r}: reinstall tzdata")

    standard_clock, daylight_clock, start_text, end_text = match.groups()
    standard = -_seconds(standard_clock)
    if start_text is None:
        return DstRule(standard)

    daylight = -_seconds(daylight_clock) if daylight_clock else standard + 3600
    start = _parse_transition(start_text, standard)
    end = _parse_transition(end_text, daylight)
    return DstRule(standard, daylight, start, end)


def _seconds(clock: str) -> int:
    parts = [int(part) for part in clock.lstrip("+-").split(":")]
    seconds = sum(part * unit for part, unit in zip(parts, (3600, 60, 1), strict=False))
    return -seconds if clock.startswith("-") else seconds


def _parse_transition(text: str, offset: int) -> Transition:
    """Parse a POSIX TZ transition. `offset` is the UTC offset in effect before it."""
    day, _, clock = text.partition("/")
    seconds = _seconds(clock or "02:00") - offset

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
    first = bisect.bisect_right(moments, _BEGINNING)

    kept_moments = []
    kept_offsets = [offsets[first]]
    for index, moment in enumerate(moments[first:], first):
        # The last transition marks the start of the rule, even if the offset does not change.
        if offsets[index] != offsets[index + 1] or moment == moments[-1]:
            kept_moments.append(moment)
            kept_offsets.append(offsets[index + 1])

    expected = sorted(_moments_of(rule, kept_moments[-1])) if kept_moments else []
    while len(kept_moments) > 1:
        if not _rule_predicts(rule, expected, kept_moments[-2:], kept_offsets[-2:]):
            break
        kept_moments.pop()
        kept_offsets.pop()

    # The rule gives the offset after the last transition.
    return Zone(tuple(kept_moments), tuple(kept_offsets[:-1]), rule)


def _rule_predicts(
    rule: DstRule, expected: list[int], moments: Sequence[int], offsets: Sequence[int]
) -> bool:
    """Return whether `rule` makes the second of two consecutive transitions redundant.

    The rule must give the same offsets before and after that transition, and must have no
    transition of its own between the two. `expected` lists the rule's transition times.
    """
    earlier, later = moments
    start = bisect.bisect_right(expected, earlier)
    stop = bisect.bisect_left(expected, later)
    if expected[start:stop]:
        return False

    return list(offsets) == [_offset_at(rule, later - 1), _offset_at(rule, later)]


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
        is_daylight = start <= moment < end
    else:
        is_daylight = moment < end or moment >= start
    return rule.daylight if is_daylight else rule.standard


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
