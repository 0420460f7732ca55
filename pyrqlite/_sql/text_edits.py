"""Rewrite SQL by replacing spans of its text. All else stays as the program wrote it.

Plain concatenation could fuse a replacement with its neighbour: a 5 for the `?` in `LIMIT?` would give `LIMIT5`.
`splice` adds a space in such places.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Edit(NamedTuple):
    """Put `text` in place of the characters from `start` to `stop`."""

    start: int
    stop: int
    text: str


def splice(text: str, edits: Iterable[Edit]) -> str:
    """Return `text` with these edits, which must not overlap; those at one place keep their order."""
    fragments: list[str] = []
    end = 0
    for edit in sorted(edits, key=lambda edit: (edit.start, edit.stop)):
        fragments += (text[end : edit.start], edit.text)
        end = edit.stop
    found: list[str] = []
    for fragment in filter(None, (*fragments, text[end:])):
        if found and _can_join(found[-1][-1]) and _can_join(fragment[0]):
            found.append(" ")
        found.append(fragment)
    return "".join(found)


def _can_join(character: str) -> bool:
    """Return whether a neighbour could be read as a part of the same token."""
    return character in "'\"`[$_" or character.isalnum() or not character.isascii()
