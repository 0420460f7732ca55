"""Format benchmark results as text tables and JSON."""

import json
import os
import platform
import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.cases import CASES
from benchmarks.ratios import Ratio, fastest_name, times_faster
from benchmarks.rounds import Samples
from benchmarks.subjects import SUBJECTS, Kind

RESULTS = Path(__file__).resolve().parent / "results"
BARE = next(subject.name for subject in SUBJECTS.values() if subject.kind is Kind.BARE)
PEERS = [subject.name for subject in SUBJECTS.values() if subject.kind is Kind.PEER]


@dataclass(frozen=True)
class Results:
    """The results of one run. `notes` lists wrong results; `versions` is keyed by client name."""

    server: str
    rounds: int
    versions: Mapping[str, str]
    notes: Sequence[str]
    samples: Samples

    def against_peers(self) -> dict[str, dict[str, Ratio]]:
        """Return speed ratios against each case's fastest peer, keyed by case and subject."""
        references = {case: fastest_name(timed, PEERS) for case, timed in self.samples.items()}
        return ratios(self.samples, references)

    def against_bare(self) -> dict[str, dict[str, Ratio]]:
        """Return speed ratios against bare http.client, keyed by case and subject."""
        return ratios(self.samples, dict.fromkeys(self.samples, BARE))

    def save(self, file: Path) -> None:
        """Write everything as JSON, with all timings in microseconds per operation."""
        document = {
            "server": self.server,
            "rounds": self.rounds,
            "machine": f"{platform.platform()}, {os.cpu_count()} cores",
            "python": platform.python_version(),
            "versions": self.versions,
            "notes": self.notes,
            "times_faster_than_fastest_peer": serialize_ratios(self.against_peers()),
            "times_faster_than_http.client": serialize_ratios(self.against_bare()),
            "median_microseconds": {
                case: {
                    name: statistics.median(to_microseconds(times)) for name, times in timed.items()
                }
                for case, timed in self.samples.items()
            },
            "microseconds": {
                case: {name: to_microseconds(times) for name, times in timed.items()}
                for case, timed in self.samples.items()
            },
        }
        file.write_text(json.dumps(document, indent=1) + "\n")

    def text(self) -> Iterator[str]:
        """Yield the report's lines."""
        yield f"against {self.server}, {self.rounds} rounds; " + ", ".join(
            f"{name} {version}" for name, version in self.versions.items()
        )
        for title, table in (
            ("the fastest peer", self.against_peers()),
            (BARE, self.against_bare()),
        ):
            yield f"\nTimes as fast as {title} (medians):\n"
            yield from grid(table)
        yield ""
        yield from (f"note: {note}" for note in [*self.notes, *remarks(self.samples)])


def ratios(samples: Samples, references: Mapping[str, str]) -> dict[str, dict[str, Ratio]]:
    """Return each client's speedup over the reference client, keyed by case and client name."""
    return {
        case: {name: times_faster(times, timed[references[case]]) for name, times in timed.items()}
        for case, timed in samples.items()
    }


def grid(table: Mapping[str, Mapping[str, Ratio]]) -> Iterator[str]:
    """Yield a text table with one row per client and one column per case."""
    yield " " * 20 + "".join(f"{case:>14}" for case in table)
    for name in next(iter(table.values())):
        yield f"{name:<20}" + "".join(f"{row[name].median:>14.2f}" for row in table.values())


def remarks(samples: Samples) -> Iterator[str]:
    """Yield a footnote for each client that was measured under different conditions."""
    measured = next(iter(samples.values()))
    for subject in (SUBJECTS[name] for name in measured):
        if subject.in_process:
            yield f"{subject.name} uses the embedded server, with full fsync"
        for case, count in subject.fewer.items():
            if case in samples:
                usual = CASES[case].operations
                yield f"{subject.name}, {case}: {count} operations, not {usual}, counted per operation"


def serialize_ratios(
    table: Mapping[str, Mapping[str, Ratio]],
) -> dict[str, dict[str, dict[str, float]]]:
    """Convert the ratios to JSON-serializable dictionaries."""
    return {case: {name: vars(ratio) for name, ratio in row.items()} for case, row in table.items()}


def to_microseconds(seconds: Iterable[float]) -> list[float]:
    """Convert seconds to microseconds."""
    return [round(value * 1e6, 3) for value in seconds]
