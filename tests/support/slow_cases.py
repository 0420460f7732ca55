"""Leave most of a large parameter table to the slow tests."""

from collections.abc import Iterable

import pytest


def slow_except(cases: Iterable[object], *quick: object) -> list[object]:
    """Return `cases` for `parametrize`, marked as slow unless their first value is in `quick`."""
    rows = [case if isinstance(case, tuple) else (case,) for case in cases]
    assert all(any(row[0] == value for row in rows) for value in quick), "unknown quick case"

    return [pytest.param(*row, marks=() if row[0] in quick else pytest.mark.slow) for row in rows]
