"""Compare two fetches of the same covers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pyrqlite._engine.transaction.steps import Digest
from pyrqlite._engine.transaction.workspace.journal import WORK_BEFORE_PAUSE
from pyrqlite._engine.transaction.workspace.seeds import Fetched
from pyrqlite._plan.workspace.covers import Cover, Layout, Row
from pyrqlite._transport.io import Flow, Sleep


def changed_tables(
    layouts: Mapping[str, Layout],
    old: Mapping[Cover, Fetched],
    new: Mapping[Cover, list[Row] | str],
) -> Flow[set[str] | None]:
    """Return the tables whose rows have other values now; None if the rows themselves or their keys differ.

    Other tasks get their turns meanwhile.
    """
    tables, work = set[str](), 0
    for cover, rows in new.items():
        if isinstance(rows, str) or cover not in old or len(rows) != len(old[cover].rows):
            return None
        keys = layouts[cover.table].key_values
        for start in range(0, len(rows), WORK_BEFORE_PAUSE):
            part = slice(start, start + WORK_BEFORE_PAUSE)
            before, after = old[cover].rows[part], rows[part]
            if not _are_same(before, after):
                if not _are_same([*map(keys, before)], [*map(keys, after)]):
                    return None
                tables.add(cover.table)
            if (work := work + len(after)) >= WORK_BEFORE_PAUSE:
                work = 0
                yield Sleep(0)
    return tables if len(old) == len(new) else None  # another task may have fetched more


def _are_same(before: Sequence[Row], after: Sequence[Row]) -> bool:
    """Unlike `==`, this tells 1 from 1.0."""
    return Digest.of([tuple(before)]).matches([tuple(after)])
