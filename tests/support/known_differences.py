"""Look up tests in the lists of known differences."""

import re
from collections.abc import Mapping


def matches(pattern: str, name: str) -> bool:
    """Match a whole name. `*` is the only wildcard, because names contain `?` and `[`."""
    return re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), name, re.DOTALL) is not None


def reason_for(name: str, listed: Mapping[str, str]) -> str | None:
    """Return the first reason that applies. `listed` maps reasons to whitespace-separated patterns."""
    for reason, patterns in listed.items():
        if any(matches(pattern, name) for pattern in patterns.split()):
            return reason
    return None
