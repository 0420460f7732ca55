"""Plain SQL for dates, times and durations, replacing the SQLite backend's Python functions.

Django stores strings of the form `YYYY-MM-DD`, `HH:MM:SS[.ffffff]`, or both separated by a space.
Durations are integer microseconds. SQLite's date functions have only millisecond precision, so the
generated SQL passes them whole seconds and handles the fraction separately. `%` is doubled because
Django treats it as a placeholder.

For example, `django_date_trunc('month', created, ...)` becomes:

>>> print(truncate_to_date("month", "created", (), AS_STORED)[0])
(WITH _bound(a) AS (SELECT created) SELECT strftime('%%Y-%%m-01',substr(a,1,19)) FROM _bound)
"""

from functools import lru_cache
from typing import NamedTuple

from django.db.backends.utils import split_tzname_delta
from django.db.utils import OperationalError

from django_rqlite.let_expressions import bind
from django_rqlite.zones import wall_offset_sql, zone

type Sql = tuple[str, tuple[object, ...]]

_VALUE = "a"  # the operand's name in a let-expression
_DAY = 86_400_000_000  # microseconds
# SQLite's division truncates toward zero. These offsets keep day and second counts positive.
_DAYS_AHEAD = 4_000_000
_SECONDS_AHEAD = 100_000_000_000
# The 1-based position of the decimal point in a stored time, and in a stored datetime.
_TIME_POINT = 9
_DATETIME_POINT = 20

_PARTS = {
    "year": "CAST(strftime('%%Y',{x}) AS INTEGER)",
    "month": "CAST(strftime('%%m',{x}) AS INTEGER)",
    "day": "CAST(strftime('%%d',{x}) AS INTEGER)",
    "hour": "CAST(strftime('%%H',{x}) AS INTEGER)",
    "minute": "CAST(strftime('%%M',{x}) AS INTEGER)",
    "second": "CAST(strftime('%%S',{x}) AS INTEGER)",
    "week_day": "(strftime('%%w',{x})+1)",
    "iso_week_day": "((strftime('%%w',{x})+6)%%7+1)",
    "quarter": "((strftime('%%m',{x})+2)/3)",
    # An ISO week belongs to the year that contains its Thursday.
    "week": "((strftime('%%j',{x},'-3 days','weekday 4')-1)/7+1)",
    "iso_year": "CAST(strftime('%%Y',{x},'-3 days','weekday 4') AS INTEGER)",
}
_DATES = {
    "year": "strftime('%%Y-01-01',{x})",
    "quarter": "(strftime('%%Y-',{x})||substr('01040710',(strftime('%%m',{x})-1)/3*2+1,2)||'-01')",
    "month": "strftime('%%Y-%%m-01',{x})",
    "week": "date({x},'-6 days','weekday 1')",
    "day": "date({x})",
}
_TIME_FORMATS = {"hour": "%%H:00:00", "minute": "%%H:%%M:00", "second": "%%H:%%M:%%S"}
_TIMES = {kind: f"strftime('{form}',{{x}})" for kind, form in _TIME_FORMATS.items()}
# The microseconds after the decimal point. The CAST ignores a trailing offset such as '+02:00'.
_FRACTION = "CAST(CAST('0'||substr({v},{point}) AS REAL)*1000000+0.0001 AS INTEGER)"


class Zones(NamedTuple):
    """The names of the time zones to convert from (`stored`) and to (`shown`).

    If either name is None, values are not converted.
    """

    shown: str | None
    stored: str | None


AS_STORED = Zones(None, None)


def extract(kind: str, sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL that extracts an integer component from a date or datetime."""
    if kind == "microsecond":
        return _bind_value(sql, params, _fraction(_DATETIME_POINT))
    return _localized(sql, params, _template(_PARTS, kind), zones)


def extract_of_time(kind: str, sql: str, params: tuple[object, ...]) -> Sql:
    """Return SQL that extracts an integer component from a time."""
    if kind == "microsecond":
        return _bind_value(sql, params, _fraction(_TIME_POINT))

    body = _template(_PARTS, kind).format(x=f"substr({_VALUE},1,8)")
    return _bind_value(sql, params, body)


def truncate_to_date(kind: str, sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL that truncates a value to the first date of its year, month or other `kind`."""
    return _localized(sql, params, _template(_DATES, kind), zones)


def truncate(kind: str, sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL that truncates a datetime to the unit `kind`, from year down to second."""
    if kind in _TIMES:
        body = f"strftime('%%Y-%%m-%%d {_TIME_FORMATS[kind]}',{{x}})"
    else:
        body = f"({_template(_DATES, kind)}||' 00:00:00')"
    return _localized(sql, params, body, zones)


def truncate_to_time(kind: str, sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL that truncates the time of day to the hour, minute or second."""
    if _zone_steps(zones):
        return _localized(sql, params, _template(_TIMES, kind), zones)

    # Taking 19 characters drops the fraction of a second from a datetime, but not from a plain time.
    # SQLite 3.46 could round that fraction up to the next second. Inserting a zero after the decimal
    # point prevents this.
    seconds = f"replace(substr({_VALUE},1,19),'.','.0')"
    return _bind_value(sql, params, _template(_TIMES, kind).format(x=seconds))


def cast_to_date(sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL for the date part of a datetime."""
    return _localized(sql, params, _DATES["day"], zones)


def cast_to_time(sql: str, params: tuple[object, ...], zones: Zones) -> Sql:
    """Return SQL for the time part of a datetime, including any microseconds."""
    microseconds = _fraction(_DATETIME_POINT)
    fraction = f"coalesce('.'||nullif(substr('00000'||{microseconds},-6),'000000'),'')"
    return _localized(sql, params, f"({_TIMES['second']}||{fraction})", zones)


def _template(table: dict[str, str], kind: str) -> str:
    if kind not in table:
        raise OperationalError(f"Unsupported lookup type: {kind!r}")
    return table[kind]


def _fraction(point: int) -> str:
    """Return SQL for the microseconds part of the time or datetime that `_bind_value` binds.

    `point` is the 1-based position of the decimal point in the stored string.
    """
    return _FRACTION.format(v=_VALUE, point=point)


def _bind_value(sql: str, params: tuple[object, ...], body: str) -> Sql:
    """Return SQL that evaluates `body` with the name `a` bound to the expression `sql`."""
    return bind(_VALUE, sql, body), params


def _localized(sql: str, params: tuple[object, ...], body: str, zones: Zones) -> Sql:
    """Return `body` with `{x}` replaced by the datetime expression `sql`.

    The datetime is truncated to whole seconds and converted to the time zone `zones.shown`.
    """
    steps = _zone_steps(zones)

    # Each step but the last needs its own let-expression, because the next step reads its result.
    for step in steps[:-1]:
        moved = f"strftime('%%Y-%%m-%%d %%H:%%M:%%S',substr({_VALUE},1,19),{step})"
        sql, params = _bind_value(sql, params, f"({moved}||substr({_VALUE},20))")

    seconds = f"substr({_VALUE},1,19)"
    if steps:
        seconds += f",{steps[-1]}"
    return _bind_value(sql, params, body.replace("{x}", seconds))


@lru_cache(maxsize=1024)
def _zone_steps(zones: Zones) -> tuple[str, ...]:
    """Return the sequence of SQLite date modifiers that converts a stored value to local time."""
    if zones.shown is None or zones.stored is None or zones.shown == zones.stored:
        return ()

    name, sign, offset = split_tzname_delta(zones.shown)
    steps: list[str] = []
    if offset:
        hours, minutes = offset.split(":")[:2]
        seconds = (int(hours) * 60 + int(minutes)) * 60
        minus = "-" if sign == "-" else ""
        steps.append(f"'{minus}{seconds} seconds'")

    if name and name != zones.stored:
        steps += _steps_between(zones.stored, name)
    return tuple(steps)


def _steps_between(stored: str, shown: str) -> list[str]:
    """Return the date modifiers that convert from time zone `stored` to time zone `shown`."""
    steps = []
    stored_zone = zone(stored)
    is_stored_as_utc = stored_zone.is_fixed and stored_zone.rule.standard == 0
    if not is_stored_as_utc:
        stored_offset = wall_offset_sql(stored_zone, _VALUE)
        steps.append(_modifier(f"-({stored_offset})"))

    shown_offset = zone(shown).offset_sql(_VALUE)
    steps.append(_modifier(shown_offset))
    return steps


def _modifier(seconds: str) -> str:
    return f"({seconds})||' seconds'"


# Differences and durations.


def _microseconds(value: str, point: int) -> str:
    """Return SQL that converts the time or datetime `value` to microseconds since 1970.

    `point` is the 1-based position of the decimal point in the stored string.
    """
    fraction = _FRACTION.format(v=value, point=point)
    return f"(unixepoch(substr({value},1,{point - 1}))*1000000+{fraction})"


def difference(lhs: Sql, rhs: Sql, of_times: bool) -> Sql:
    """Return SQL for `lhs - rhs` in microseconds. Set `of_times` if both are times of day."""
    left, left_params = lhs
    right, right_params = rhs

    point = _TIME_POINT if of_times else _DATETIME_POINT
    body = f"{_microseconds('a', point)}-{_microseconds('b', point)}"
    return bind("a,b", f"{left},{right}", body), (*left_params, *right_params)


def combine_durations(connector: str, lhs: str, rhs: str) -> str:
    """Return SQL for `lhs connector rhs`, where at least one operand is a duration.

    Each operand appears once and in order, so parameters keep their positions. As in Python, a date
    changes only by whole days.
    """
    if connector == "*":
        return f"({lhs})*({rhs})"
    if connector == "/":
        return f"CAST({lhs} AS REAL)/({rhs})"

    if connector == "+":
        # Strings sort after numbers in SQLite, so max() picks the date and min() the duration.
        moment = "max(a,b)"
        duration = "min(a,b)"
        numbers = "a+b"
    else:
        moment = "a"
        duration = "b"
        numbers = "CASE WHEN typeof(b)<>'text' THEN a-b END"

    start = _microseconds(moment, _DATETIME_POINT)
    change = f"CAST(round({duration}) AS INTEGER)"
    days = f"(({change}+{_DAYS_AHEAD * _DAY})/{_DAY}-{_DAYS_AHEAD})"
    total = f"({start}{connector}{change}+{_SECONDS_AHEAD * 1_000_000})"

    body = (
        f"CASE WHEN typeof({moment})<>'text' THEN {numbers} "
        f"ELSE CASE min(length({moment}),16) "
        f"WHEN 10 THEN date(unixepoch(substr({moment},1,10)){connector}{days}*86400,'unixepoch') "
        f"WHEN 16 THEN datetime({total}/1000000-{_SECONDS_AHEAD},'unixepoch')"
        f"||replace('.'||substr(1000000+{total}%%1000000,2),'.000000','') END END"
    )
    return bind("a,b", f"{lhs},{rhs}", body)
