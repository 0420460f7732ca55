"""Read the table that a profile prints."""

import re
from typing import NamedTuple

_ROW = re.compile(r"^ *(\d+) +([\d.]+) +(\d+) +(\d+) +([\d.]+)  (.*)$", re.MULTILINE)


class Row(NamedTuple):
    calls: float
    seconds: float
    requests: float
    dry_runs: float
    lock_seconds: float


def rows_of(report: object) -> dict[str, Row]:
    """Return the numbers by statement, in the order of the table."""
    found = _ROW.findall(str(report))
    return {statement: Row(*map(float, numbers)) for *numbers, statement in found}


def counted(report: object) -> dict[str, float]:
    """Return the number of calls by statement, without the total."""
    return {name: row.calls for name, row in rows_of(report).items() if name != "(total)"}
