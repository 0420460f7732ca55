"""Control how many examples property-based tests run.

By default, tests run a small, deterministic set. `PYRQLITE_EXAMPLES=10` runs ten times as many
examples, with a new random seed each time.
"""

import os

from hypothesis import settings

SCALE = float(os.environ.get("PYRQLITE_EXAMPLES", "1"))

# By default, exhaustive tests run only every fifth case.
STEP = 5 if SCALE == 1 else 1


def examples(count: int) -> settings:
    """Return Hypothesis settings for `count` examples, scaled by `PYRQLITE_EXAMPLES`."""
    return settings(max_examples=max(1, round(count * SCALE)))
