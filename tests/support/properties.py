"""Control how many cases property-based tests and large parameter tables run.

By default, tests run a small, deterministic set. `PYRQLITE_EXAMPLES=10` runs ten times as many
examples, with a new random seed each time.
"""

import os
from collections.abc import Iterable

import pytest
from hypothesis import settings

SCALE = float(os.environ.get("PYRQLITE_EXAMPLES", "1"))

# By default, exhaustive tests run only every fifth case.
STEP = 5 if SCALE == 1 else 1


def examples(count: int) -> settings:
    """Return Hypothesis settings for `count` examples, scaled by `PYRQLITE_EXAMPLES`."""
    return settings(max_examples=max(1, round(count * SCALE)))


def slow_except(cases: Iterable[object], *quick: object) -> list[object]:
    """Return `cases` for `parametrize`, marked as slow unless their first value is in `quick`."""
    rows = [case if isinstance(case, tuple) else (case,) for case in cases]
    assert all(any(row[0] == value for row in rows) for value in quick), "unknown quick case"

    return [pytest.param(*row, marks=() if row[0] in quick else pytest.mark.slow) for row in rows]
