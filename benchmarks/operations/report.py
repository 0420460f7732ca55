"""Format the results as Markdown tables."""

from collections.abc import Iterator, Sequence
from statistics import median
from typing import NamedTuple

from benchmarks.operations.client import Run

# The prefixes of the operations' names.
_INTERFACES = {
    "Django": ("dj_",),
    "SQLAlchemy": ("sa_",),
    "pandas and Polars": ("pd_", "pl_"),
    "DB-API, `sqlite3` and asyncio": ("db_", "lite_", "aio_"),
    "the command": ("cli_",),
    "all": ("",),
}
_SLOWER = 1.05


class Sample(NamedTuple):
    """The cost of one run."""

    run: Run
    server_seconds: float
    entries: int  # in the Raft log

    def seconds(self) -> float:
        """Return the CPU time of the client and the server."""
        return self.run.cpu_seconds + self.server_seconds


class Comparison(NamedTuple):
    """Each side's fastest run at the large size, and this checkout's run at the small size."""

    name: str
    size: int
    ours: Sample
    theirs: Sample
    small: Sample

    def ratio(self) -> float:
        """Return this checkout's CPU time, divided by the other side's."""
        return self.ours.seconds() / self.theirs.seconds()


def header(other: str) -> str:
    """Return the head of the table of operations. `other` names the second side."""
    titles = ["operation", "size", "client + server, ms", f"{other}, ms", "ratio", "growth"]
    return _head([*titles, "requests", "Raft entries", "dry runs", "kB"])


def row(comparison: Comparison) -> str:
    """Return an operation's row. An older driver's counts are in parentheses, where they differ."""
    name, size, ours, theirs, small = comparison
    cells = [
        name,
        str(size),
        f"{1000 * ours.run.cpu_seconds:.0f} + {1000 * ours.server_seconds:.0f}",
        f"{1000 * theirs.seconds():.1f}",
        f"{comparison.ratio():.2f}",
        f"{ours.seconds() / small.seconds():.1f}",
    ]
    for count, before in zip(_counts(ours), _counts(theirs), strict=True):
        has_changed = theirs.run.requests and count != before
        cells.append(f"{count} ({before})" if has_changed else str(count))
    return _line(cells)


def summary(comparisons: Sequence[Comparison], *, is_before: bool) -> Iterator[str]:
    """Yield the lines of a table by interface, and of a list of the slowest operations."""
    yield _head(["interface", "operations", "median ratio", "above 5", "highest"])
    for interface, prefixes in _INTERFACES.items():
        if members := [found for found in comparisons if found.name.startswith(prefixes)]:
            ratios = [member.ratio() for member in members]
            worst = max(members, key=Comparison.ratio)
            above = sum(ratio > 5 for ratio in ratios)
            highest = f"{worst.ratio():.1f}, `{worst.name}`"
            yield _line(
                [interface, str(len(members)), f"{median(ratios):.1f}", str(above), highest]
            )

    limit = _SLOWER if is_before else 10
    ranked = sorted(comparisons, key=Comparison.ratio, reverse=True)
    slow = [comparison.name for comparison in ranked if comparison.ratio() > limit]
    yield f"\nAbove {limit}: {' '.join(slow) or 'none'}"


def _counts(sample: Sample) -> tuple[int, int, int, int]:
    return sample.run.requests, sample.entries, sample.run.dry_runs, round(sample.run.kilobytes)


def _head(titles: Sequence[str]) -> str:
    return f"{_line(titles)}\n{'|---' * len(titles)}|"


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"
