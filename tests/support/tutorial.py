"""The tutorial's tracks. A reader follows one of them, on an empty cluster."""

import re
from itertools import islice

from tests import ROOT
from tests.support.pages import Step, steps

TUTORIAL = ROOT / "docs" / "tutorial.md"
_CLUSTER = "Start three nodes"


def _steps_by_heading() -> dict[str, list[Step]]:
    _, *parts = re.split(r"(?m)^## (.+)\n", TUTORIAL.read_text(encoding="utf-8"))
    remaining = iter(steps(TUTORIAL))
    return {
        heading: list(islice(remaining, text.count("```") // 2))
        for heading, text in zip(parts[::2], parts[1::2], strict=True)
    }


def tracks() -> list[str]:
    """Return the headings of the sections that have an application."""
    sections = _steps_by_heading()
    return [heading for heading, own in sections.items() if any(step.file for step in own)]


def track(heading: str) -> list[Step]:
    """Return a track's steps. The cluster starts just before the first step that needs it."""
    sections = _steps_by_heading()
    own = sections[heading]
    first = next(number for number, step in enumerate(own) if step.needs_rqlited)
    return [*own[:first], *sections[_CLUSTER], *own[first:]]
