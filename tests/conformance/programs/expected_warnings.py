"""The driver's warnings that each program is known to cause. Any other warning fails its test."""

import re

from pyrqlite import errors

# The start of each warning, by test module. examples/programs/README.md explains them.
EXPECTED: dict[str, tuple[str, ...]] = {
    "test_dbt": ("DeterminismWarning: a write uses the rowid of history,",),
    "test_dlt": (
        "DeterminismWarning: a write uses the rowid of orders",
        "NotReplicatedWarning: writes to the attached file",
    ),
}

_CATEGORIES = "|".join(name for name in errors.__all__ if re.fullmatch(r"\w+Warning", name))


def unexpected_warnings(module: str, output: str) -> list[str]:
    """Return the driver's warnings in a program's output that are not listed for its test module."""
    found = re.findall(rf"\b(?:{_CATEGORIES}): .*", output)
    return [warning for warning in found if not warning.startswith(EXPECTED.get(module, ()))]
