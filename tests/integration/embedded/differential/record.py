"""Record and load the expected responses, in a JSON format that produces readable diffs.

``python -m tests.integration.embedded.differential.record`` runs all cases on rqlited (from RQLITED_PATH or
PATH) and writes recorded.json. Run it after changing cases or upgrading rqlited, and review the
diff.

With ``--embedded``, it runs the cases on the embedded server and writes the differing responses to
known_differences.json. A difference with no reason in differences.py is printed instead, and makes
the command fail.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.support.rqlited import require_rqlited

from .corpus import CASES
from .differences import key, reasons_for
from .model import get
from .perform import Targets
from .responses import NormalizedResponse

RECORDED = Path(__file__).with_name("recorded.json")
KNOWN_DIFFERENCES = Path(__file__).with_name("known_differences.json")
_dumps = partial(json.dumps, separators=(",", ":"))


class Recording(NamedTuple):
    """Responses by case name, and the recorded server's rqlite and SQLite versions."""

    server: Mapping[str, str]
    responses: Mapping[str, Sequence[NormalizedResponse]]


def load(file: Path = RECORDED) -> Recording:
    document = json.loads(file.read_text(encoding="utf-8"))
    headers = document["headers"]
    responses = {
        name: [NormalizedResponse(status, headers[number], body) for status, number, body in fields]
        for name, fields in document["cases"].items()
    }
    return Recording(document["server"], responses)


def save(recording: Recording, file: Path = RECORDED) -> None:
    """Write one line per case. Header sets are stored once and referenced by index."""
    numbers: dict[str, int] = {}
    lines = []
    for name, responses in recording.responses.items():
        fields = [
            [response.status, numbers.setdefault(response.headers, len(numbers)), response.body]
            for response in responses
        ]
        lines.append(f"{_dumps(name)}: {_dumps(fields)}")
    parts = [
        f'"server": {_dumps(dict(recording.server))}',
        '"headers": [\n' + ",\n".join(map(_dumps, numbers)) + "\n]",
        '"cases": {\n' + ",\n".join(lines) + "\n}",
    ]
    file.write_text("{\n" + ",\n".join(parts) + "\n}\n", encoding="utf-8")


def run_all(binary: Path | None) -> Recording:
    """Run all cases on rqlited, or on the embedded server if `binary` is None."""
    with tempfile.TemporaryDirectory() as directory, Targets(Path(directory), binary) as targets:
        status = targets.send(get("/status")).json
        responses = {case.id: targets.perform(case) for case in CASES}
    sqlite = status["store"]["sqlite3"]["version"]
    return Recording({"rqlite": status["build"]["version"], "sqlite": sqlite}, responses)


def record_differences() -> int:
    embedded = run_all(None)
    listed = {}
    unlisted = 0
    for case, responses in load().responses.items():
        pairs = zip(responses, embedded.responses[case], strict=True)
        for number, (expected, actual) in enumerate(pairs):
            name = key(case, number)
            if actual != expected and reasons_for(name):
                listed[name] = [actual]
            elif actual != expected:
                unlisted += 1
                print(f"{name}\n  rqlited:  {expected}\n  embedded: {actual}")

    save(Recording(embedded.server, listed), KNOWN_DIFFERENCES)
    print(f"{len(listed)} known differences recorded; {unlisted} without a reason")
    return 1 if unlisted else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog=f"python -m {__spec__.name}")
    parser.add_argument("--embedded", action="store_true", help="record the known differences")
    if parser.parse_args().embedded:
        sys.exit(record_differences())

    recording = run_all(require_rqlited())
    save(recording)
    print(f"{len(recording.responses)} cases recorded from {recording.server}")
