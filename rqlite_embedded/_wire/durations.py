"""Parse and format the Go-style durations that rqlite uses: `300ms`, `1.5s`, `1h2m`."""

import re

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_TERM = rf"([0-9.]++)({'|'.join(_UNITS)})"


def parse_duration(text: str) -> float:
    """Convert a Go-style duration to seconds, or raise ValueError if it is invalid."""
    if not re.fullmatch(f"[-+]?(0|({_TERM})+)", text):
        raise ValueError(text)

    terms = re.findall(_TERM, text)
    seconds = sum(float(number) * _UNITS[unit] for number, unit in terms)
    return -seconds if text.startswith("-") else seconds


def format_duration(seconds: float) -> str:
    """Format `seconds` as a Go-style duration."""
    return f"{seconds:.6f}s"
