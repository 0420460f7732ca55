"""Compile the CASE that `bulk_update()` builds from `F("expires") + timedelta(...)` in each row.

The SQL for one such sum has about a thousand characters. Instead of repeating it in each branch,
the CASE returns the branch's duration, and the sum follows once. The duration is a blob, which
tells it from the dates that other branches return. Its last two bytes say which sum it belongs to.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.db.models import BinaryField, Case, DurationField, Value
from django.db.models.expressions import Col, DurationExpression, RawSQL
from django.db.models.functions import Now
from django.utils.duration import duration_microseconds

_MIN_BRANCHES = 3
_DURATION = RawSQL("CAST(_chosen AS INTEGER)", [], DurationField())


def compile_shifts(case: Case, compiler: Any) -> tuple[str, list[Any]] | None:
    """Return the SQL and parameters of a CASE, or None if few branches add a constant to a date."""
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
        date_sql, _ = compiler.compile(date)
        suffix = suffixes.get((date_sql, connector))
        if suffix is None:
            suffix = len(suffixes).to_bytes(2)
            suffixes[date_sql, connector] = suffix
            sql, params = compiler.compile(DurationExpression(date, connector, _DURATION))
            sums.append(f"WHEN substr(_chosen,-2)=x'{suffix.hex()}' THEN {sql}")
            sum_params += params

        branch = case.cases[index].copy()
        branch.result = Value(b"%d %b" % (duration_microseconds(duration), suffix), BinaryField())
        chooser.cases[index] = branch

    chooser_sql, chooser_params = compiler.compile(chooser)
    sql = (
        f"(WITH _case(_chosen) AS (SELECT {chooser_sql}) "
        f"SELECT CASE WHEN typeof(_chosen)<>'blob' THEN _chosen {' '.join(sums)} END FROM _case)"
    )
    return sql, [*chooser_params, *sum_params]


def _shift_in(result: Any) -> tuple[Any, str, timedelta] | None:
    """Return the date, the operator and the duration, if `result` moves a date by a constant."""
    if type(result) is not DurationExpression or result.connector not in ("+", "-"):
        return None

    date, duration = result.lhs, result.rhs
    if result.connector == "+" and type(date) is Value:
        date, duration = duration, date

    is_constant = type(duration) is Value and isinstance(duration.value, timedelta)
    if is_constant and type(date) in (Col, Now):
        return date, result.connector, duration.value
    return None
