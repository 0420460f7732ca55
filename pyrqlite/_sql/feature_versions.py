"""The minimum rqlite version for each SQL feature that older supported servers lack.

Every node executes each write independently. In a mixed-version cluster, a write that uses a newer
feature would succeed on some nodes and fail on others. `_database/writes/feature_gate.py` uses
this list to reject such writes.

Unlike a probe, a static list works when the oldest node is down or behind a load balancer. It also
catches functions in triggers and views, which SQLite does not check until they are used.
"""

from typing import NamedTuple

from pyrqlite._sql import tree


class Feature(NamedTuple):
    """An SQL feature and the release that introduced it."""

    since: tuple[int, ...]
    name: str


# The first rqlite release with each function. Releases 10.2.7 to 10.11.2 all have the same functions.
FUNCTIONS: dict[str, tuple[int, ...]] = {}


def newest_feature(root: tree.AstNode) -> Feature | None:
    """Return the newest feature a statement uses, or None if all supported servers accept it."""
    names = {call.function for call in root.walk(tree.FunctionCall)}
    features = [Feature(FUNCTIONS[name], f"{name}()") for name in names & FUNCTIONS.keys()]
    return max(features, default=None)
