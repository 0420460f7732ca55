"""Rewrite SQL by replacing spans of text, leaving the rest exactly as the application wrote it.

`splice` inserts a space wherever a replacement would otherwise merge with an adjacent token:

>>> splice("SELECT a FROM t LIMIT?", [Edit(21, 22, "5")])
'SELECT a FROM t LIMIT 5'
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

from pyrqlite._sql import tree

_START = attrgetter("start")


class Edit(NamedTuple):
    """An edit that replaces `sql[start:stop]` with `text`."""

    start: int
    stop: int
    text: str


def splice(text: str, edits: Iterable[Edit]) -> str:
    """Apply non-overlapping edits to `text`. Insertions at the same offset keep their order."""
    fragments: list[str] = []
    end = 0
    for edit in sorted(edits, key=lambda edit: (edit.start, edit.stop)):
        fragments.append(text[end : edit.start])
        fragments.append(edit.text)
        end = edit.stop
    fragments.append(text[end:])

    spaced: list[str] = []
    for fragment in fragments:
        if not fragment:
            continue
        if spaced and _can_join(spaced[-1][-1]) and _can_join(fragment[0]):
            spaced.append(" ")
        spaced.append(fragment)
    return "".join(spaced)


def splice_span(text: str, start: int, stop: int, edits: Iterable[Edit]) -> str:
    """Return `text[start:stop]` with the edits that start in it. Offsets refer to all of `text`."""
    inside = (edit for edit in edits if start <= edit.start < stop)
    moved = (Edit(edit.start - start, edit.stop - start, edit.text) for edit in inside)
    return splice(text[start:stop], moved)


def starting_in[T](spans: Sequence[T], start: int, stop: int) -> Sequence[T]:
    """Return the edits or placeholders that start in a span. They must be sorted by `start`."""
    return spans[bisect_left(spans, start, key=_START) : bisect_left(spans, stop, key=_START)]


def add_in_order(edits: list[Edit], *added: Edit) -> None:
    """Add edits to a list that is sorted by `start`, after others with the same start."""
    for edit in added:
        insort(edits, edit, key=_START)


def add_condition(old: tree.Expression | None, end: int, condition: str) -> list[Edit]:
    """Return edits that add a condition to `old`, or else insert a WHERE clause at offset `end`."""
    if old is None:
        return [Edit(end, end, f" WHERE {condition}")]
    return [Edit(old.start, old.start, "("), Edit(old.stop, old.stop, f") AND {condition}")]


def _can_join(character: str) -> bool:
    """Return whether `character` could merge with an adjacent character into a single token."""
    return character in "'\"`[$_" or character.isalnum() or not character.isascii()
