"""The entries of a workspace's journal: all that has to be done again to reach the state of its transaction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Literal, NamedTuple

from pyrqlite._engine.transaction.steps import Digest, Observation
from pyrqlite._plan.workspace.covers import Row
from pyrqlite._plan.workspace.plan import WorkspacePlan
from pyrqlite._sql.statement import Statement

if TYPE_CHECKING:
    from pyrqlite._engine.transaction.workspace.sandbox import ClockReadings

# After so many rows or statements, other tasks get their turn.
WORK_BEFORE_PAUSE = 1000


@dataclass(slots=True, eq=False)
class Run:
    """A statement in the journal."""

    plan: WorkspacePlan
    rows: Sequence[Row]
    # It gets the regions of what the statement shows. None for a read that the workspace does not validate.
    observation: Observation | None
    reserved: range = range(0)
    # None before its first run.
    told: Digest | None = None
    # ROLLBACK TO has undone it, so the commit would not notice if it failed now.
    is_undone: bool = False
    # The tables that its last run has looked at.
    tables: frozenset[str] = frozenset()
    # If a dry run has given its result: what is stale unless it can run here after all.
    changed: Mapping[str, frozenset[str] | None] | None = None
    readings: ClockReadings = field(default_factory=dict)


class Stale(NamedTuple):
    """A write that only the server has run."""

    tables: Mapping[str, frozenset[str] | None]
    run: Run | None = None  # with which it is tried again when the limits grow


class SavepointEntry(NamedTuple):
    verb: Literal["SAVEPOINT", "RELEASE", "ROLLBACK TO"]
    depth: int


Entry = Run | Stale | SavepointEntry | Statement  # the last is DDL


def retried(entry: Entry) -> Sequence[Entry]:
    """Return the runs for a write that has had a dry run. A large `executemany` becomes several."""
    if not isinstance(entry, Stale) or (run := entry.run) is None:
        return [entry]
    parts = (
        run.rows[start : start + WORK_BEFORE_PAUSE]
        for start in range(0, len(run.rows), WORK_BEFORE_PAUSE)
    )
    return [replace(run, rows=rows, changed=entry.tables) for rows in parts]
