"""The result of `check` and its text representation."""

import textwrap
from collections.abc import Iterable
from dataclasses import dataclass

_WIDTH = 100
_MAX_NAMES = 4


@dataclass(frozen=True)
class Finding:
    """A problem found by :func:`check`, with a suggested fix.

    Attributes:
        kind: A stable identifier for the type of problem, such as `down` or `voters`.
        problem: A description of the problem.
        remedy: The suggested fix.
        is_error: True for an error, False for advice.
    """

    kind: str
    problem: str
    remedy: str
    is_error: bool = True


@dataclass(frozen=True)
class Diagnosis:
    """The result of :func:`check`. `str(diagnosis)` is the output of `pyrqlite check`.

    Attributes:
        summary: A one-line description of the cluster.
        findings: All findings, errors first.
        nodes: The ID of each examined node, or its address if the ID is unknown.
        probes: The names of the compatibility checks that ran.
    """

    summary: str
    findings: tuple[Finding, ...]
    nodes: tuple[str, ...]
    probes: tuple[str, ...]

    @property
    def errors(self) -> tuple[Finding, ...]:
        """The findings that are errors rather than advice."""
        return tuple(finding for finding in self.findings if finding.is_error)

    def __str__(self) -> str:
        lines = [self.summary]
        for finding in self.findings:
            label = "error" if finding.is_error else "advice"
            lines.append("")
            lines += _wrap(finding.problem, f"{label:8}")
            lines += _wrap(finding.remedy, " " * 8)

        errors = pluralize(len(self.errors), "error") if self.errors else "No errors"
        checks = pluralize(len(self.probes), "compatibility check")
        lines += ["", f"{errors}. Ran {checks}."]
        return "\n".join(lines)


def _wrap(text: str, start: str) -> list[str]:
    return textwrap.wrap(
        text,
        _WIDTH,
        initial_indent=start,
        subsequent_indent=" " * len(start),
        break_long_words=False,
        break_on_hyphens=False,
    )


def pluralize(number: int, noun: str) -> str:
    """Format a count, as in `1 node` or `3 nodes`."""
    if number == 1:
        return f"{number} {noun}"
    return f"{number} {noun}s"


def abbreviate(names: Iterable[str], separator: str = ", ") -> str:
    """Format a list of names for a message, as in "a, b, c, d and 2 more"."""
    listed = list(names)
    text = separator.join(listed[:_MAX_NAMES])
    if len(listed) > _MAX_NAMES:
        text += f" and {len(listed) - _MAX_NAMES} more"
    return text
