"""What `check` has found, and how it is shown."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable
from dataclasses import dataclass

_WIDTH = 100
_MAX_NAMES = 4


@dataclass(frozen=True)
class Finding:
    """One thing that is wrong, and what to do. `kind` is a word that stays the same, such as `down` or `voters`.

    If it is not an error, it is advice.
    """

    kind: str
    problem: str
    remedy: str
    is_error: bool = True


@dataclass(frozen=True)
class Diagnosis:
    """The result of `check`; `str` gives what the command prints.

    `findings` has the errors first. `nodes` are the ids of the nodes that were examined, or their addresses.
    `tried` are the names of the server's behaviours that were tried.
    """

    summary: str
    findings: tuple[Finding, ...]
    nodes: tuple[str, ...]
    tried: tuple[str, ...]

    @property
    def errors(self) -> tuple[Finding, ...]:
        """The findings without the advice."""
        return tuple(finding for finding in self.findings if finding.is_error)

    def __str__(self) -> str:
        lines = [self.summary]
        for finding in self.findings:
            label = "error" if finding.is_error else "advice"
            lines += ["", *_wrap(finding.problem, f"{label:8}"), *_wrap(finding.remedy, " " * 8)]
        errors = pluralize(len(self.errors), "error") if self.errors else "No errors"
        checks = pluralize(len(self.tried), "compatibility check")
        return "\n".join([*lines, "", f"{errors}. Ran {checks}."])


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
    """Return a text such as `1 node` or `3 nodes`."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def abbreviate(names: Iterable[str], separator: str = ", ") -> str:
    """Return the first few of these names, and how many others there are."""
    listed = [*names]
    rest = len(listed) - _MAX_NAMES
    return separator.join(listed[:_MAX_NAMES]) + (f" and {rest} more" if rest > 0 else "")
