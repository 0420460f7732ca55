"""Speed ratios from paired timings."""

import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Ratio:
    """A median speed ratio with its 95% confidence interval, from `low` to `high`."""

    median: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.low:.2f}..{self.high:.2f})"


def times_faster(samples: Sequence[float], reference: Sequence[float]) -> Ratio:
    """Return the median of `reference[i] / samples[i]`, with a confidence interval."""
    quotients = sorted(theirs / ours for ours, theirs in zip(samples, reference, strict=True))
    # The number of samples below the true median follows a binomial distribution.
    reach = 0.98 * math.sqrt(len(quotients))
    low = max(0, math.floor((len(quotients) - 1) / 2 - reach))
    return Ratio(statistics.median(quotients), quotients[low], quotients[-1 - low])


def fastest_name(samples: Mapping[str, Sequence[float]], among: Iterable[str]) -> str:
    """Return the name in `among` with the lowest median time."""
    return min(among, key=lambda name: statistics.median(samples[name]))
