"""Record the expected responses for the differential tests.

``python -m tests.integration.embedded.differential.record`` runs all cases on rqlited (from RQLITED_PATH or
PATH) and writes recorded.json. Run it after changing cases or upgrading rqlited, and review the
diff.

With ``--embedded``, it runs the cases on the embedded server and writes the differing responses to
known_differences.json. A difference with no reason in differences.py is printed instead, and makes
the command fail.
"""

import argparse
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from pyrqlite.local_cluster import find_rqlited
from tests.integration.embedded.differential.corpus import CASES
from tests.integration.embedded.differential.differences import key, reasons_for
from tests.integration.embedded.differential.perform import Target, running_targets
from tests.integration.embedded.differential.recording import (
    KNOWN_DIFFERENCES,
    Recording,
    load,
    save,
)
from tests.integration.embedded.differential.responses import NormalizedResponse
from tests.support.plain_http import send_once


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.integration.embedded.differential.record"
    )
    parser.add_argument("--embedded", action="store_true", help="record the known differences")
    return record_differences() if parser.parse_args().embedded else record_rqlited()


def record_rqlited() -> int:
    binary = find_rqlited()
    if binary is None:
        print("rqlited not found: set RQLITED_PATH", file=sys.stderr)
        return 1
    recording = run_all(binary)
    save(recording)
    print(f"{len(recording.responses)} cases recorded from {recording.server}")
    return 0


def record_differences() -> int:
    embedded = run_all(None)
    listed: dict[str, list[NormalizedResponse]] = {}
    unlisted = 0
    for name, expected, actual in find_differences(load(), embedded):
        if reasons_for(name):
            listed[name] = [actual]
        else:
            unlisted += 1
            print(f"{name}\n  rqlited:  {expected}\n  embedded: {actual}")
    save(Recording(embedded.server, listed), KNOWN_DIFFERENCES)
    print(f"{len(listed)} known differences recorded; {unlisted} without a reason")
    return 1 if unlisted else 0


def run_all(binary: Path | None) -> Recording:
    """Run all cases on rqlited, or on the embedded server if `binary` is None."""
    with (
        tempfile.TemporaryDirectory() as directory,
        running_targets(Path(directory), binary) as targets,
    ):
        server = versions(targets["plain"])
        responses = {case.id: targets[case.profile].perform(case) for case in CASES}
    return Recording(server, responses)


def versions(target: Target) -> dict[str, str]:
    """Return the rqlite and SQLite versions that a server reports."""
    status = send_once(target.url, "GET", "/status").json
    return {
        "rqlite": status["build"]["version"],
        "sqlite": status["store"]["sqlite3"]["version"],
    }


def find_differences(
    recorded: Recording, other: Recording
) -> Iterator[tuple[str, NormalizedResponse, NormalizedResponse]]:
    for name, responses in recorded.responses.items():
        pairs = zip(responses, other.responses[name], strict=True)
        for number, (expected, actual) in enumerate(pairs):
            if expected != actual:
                yield key(name, number), expected, actual


if __name__ == "__main__":
    sys.exit(main())
