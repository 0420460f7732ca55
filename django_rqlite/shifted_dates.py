"""Compile the CASE that `bulk_update()` builds from `F("expires") + timedelta(...)` in each row.

The SQL for one such sum has about a thousand characters. Instead of repeating it in each branch,
the CASE returns the branch's constant duration, if any, and each distinct sum follows once. The
duration is a blob, which tells it from the dates that other branches return. Its last two bytes say
which sum it belongs to.
"""

from datetime import timedelta
from typing import Any

from django.db.models import BinaryField, Case, DurationField, Value
from django.db.models.expressions import DurationExpression, RawSQL
from django.utils.duration import duration_microseconds

_MIN_BRANCHES = 3
_DURATION = RawSQL("CAST(_chosen AS INTEGER)", [], DurationField())


def compile_shifts(case: Case, compiler: Any) -> tuple[str, list[Any]] | None:
    """Return the SQL and parameters of a CASE, or None if few branches add a duration to a date."""
    shifts = [_shift_in(branch.result) for branch in case.cases]
    if len(shifts) - shifts.count(None) < _MIN_BRANCHES:
        return None

    chooser = case.copy()
    suffixes: dict[tuple[str, str], bytes] = {}
    sums = []
    sum_params: list[Any] = []
    for index, shift in enumerate(shifts):
        if shift is None:
            continue

        date, connector, duration = shift
        microseconds = 0
        if type(duration) is Value and isinstance(duration.value, timedelta):
            microseconds = duration_microseconds(duration.value)
            duration = _DURATION

        key = (repr([compiler.compile(date), compiler.compile(duration)]), connector)
        suffix = suffixes.get(key)
        if suffix is None:
            suffix = len(suffixes).to_bytes(2)
            suffixes[key] = suffix
            sql, params = compiler.compile(DurationExpression(date, connector, duration))
            sums.append(f"WHEN substr(_chosen,-2)=x'{suffix.hex()}' THEN {sql}")
            sum_params += params

        branch = case.cases[index].copy()
        branch.result = Value(b"%d %b" % (microseconds, suffix), BinaryField())
        chooser.cases[index] = branch

    chooser_sql, chooser_params = compiler.compile(chooser)
    sql = (
        f"(WITH _case(_chosen) AS (SELECT {chooser_sql}) "
        f"SELECT CASE WHEN typeof(_chosen)<>'blob' THEN _chosen {' '.join(sums)} END FROM _case)"
    )
    return sql, [*chooser_params, *sum_params]


def _shift_in(result: Any) -> tuple[Any, str, Any] | None:
    """Return the date, the operator and the duration, if `result` moves a date."""
    if type(result) is not DurationExpression or result.connector not in ("+", "-"):
        return None
    if result.contains_aggregate or result.contains_over_clause:  # these cannot enter a subquery
        return None

    date, duration = result.lhs, result.rhs
    if result.connector == "+" and type(date) is Value and isinstance(date.value, timedelta):
        date, duration = duration, date
    return date, result.connector, duration
