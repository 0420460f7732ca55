"""Driver options, and a set of configurations that covers every pair of values."""

from itertools import combinations
from random import Random
from typing import Any

Configuration = dict[str, Any]
Pair = frozenset[tuple[str, Any]]

AT_LEADER = ("weak", "linearizable", "strong")
# The first value of each option is the baseline.
OPTIONS: dict[str, tuple[Any, ...]] = {
    "interface": ("blocking", "asyncio", "sqlite3"),
    "mode": ("AUTOCOMMIT", "SERIALIZABLE", "READ COMMITTED", "DEFERRED", "IMMEDIATE"),
    "level": (None, "none", "auto", *AT_LEADER),
    "freshness": (False, True),
    "replica": (False, True),
    "feed": (False, True),
    "temp": (False, True),
    "queue": (False, True),
    "shared": (False, True),
    "second": (False, True),
    "balancer": (False, True),
    "fork": (False, True),
}
PLAIN = {name: values[0] for name, values in OPTIONS.items()}


def is_refused(config: Configuration) -> bool:
    """Return whether `connect` has to raise."""
    is_local = config["level"] in ("none", "auto") or (config["replica"] and not config["level"])
    return bool(config["freshness"] and not is_local)


def pairs_of(config: Configuration) -> set[Pair]:
    """Return all pairs of (option, value) settings in a configuration."""
    return set(map(frozenset, combinations(config.items(), 2)))


def covering_set() -> list[Configuration]:
    """Greedily choose valid configurations until no candidate covers a new pair."""
    random = Random(0)
    drawn = [{name: random.choice(values) for name, values in OPTIONS.items()} for _ in range(600)]
    left = [(w, pairs_of(w)) for w in drawn if not is_refused(w)]
    chosen = []
    while left:
        best, covered = max(left, key=lambda candidate: len(candidate[1]))
        chosen.append(best)
        left = [(config, rest) for config, pairs in left if (rest := pairs - covered)]
    return chosen


def name_of(config: Configuration) -> str:
    """Return the id of a configuration's test."""
    return "-".join(name if value is True else value for name, value in config.items() if value)


WORKING = covering_set()
# Invalid pairs are tested separately, so that their errors do not mask other pairs.
REFUSED: list[Configuration] = [{"freshness": True, "level": level} for level in (None, *AT_LEADER)]
