"""Load and save recorded responses in a JSON format that produces readable diffs."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.integration.embedded.differential.responses import NormalizedResponse

RECORDED = Path(__file__).with_name("recorded.json")
KNOWN_DIFFERENCES = Path(__file__).with_name("known_differences.json")


@dataclass(frozen=True)
class Recording:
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


def _dumps(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))
