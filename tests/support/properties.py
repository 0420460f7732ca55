"""How many examples tests try, where there are more than an ordinary run has time for.

Ordinary runs try few, and always the same. `PYRQLITE_EXAMPLES=10` tries ten times as many, and new ones each time.
"""

from __future__ import annotations

import os

from hypothesis import settings

SCALE = float(os.environ.get("PYRQLITE_EXAMPLES", "1"))

# Of a list of all cases, ordinary runs try each fifth.
STEP = 5 if SCALE == 1 else 1


def examples(count: int) -> settings:
    """Try so many examples in ordinary runs."""
    return settings(max_examples=max(1, round(count * SCALE)))
