"""The version table: a clock, and for each named part of the database the time of its last change.

The names are those of `version_names.py`: of tables, keys and column values. Every write of the driver moves the
clock and notes the new time for the names of what it writes. A commit sends the names of what its transaction has
read, with their times; it fails if one of them has a later time now.

A trigger or CHECK that reads a clock may refuse a write on one node, or at a replay, and accept it on another. Such
a node must not refuse later commits too. So a commit only asks whether a time is newer, never whether it is equal.
And the times are those of the clients' clocks: if each write added one, a node with one write more would be ahead.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from pyrqlite._forks import with_lock
from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._plan.regions import ANYTHING, EVERYTHING, SCHEMA, Region
from pyrqlite._protocol.messages import Item, Result, dumps, item

# Two names that stand for no part of the database: the clock's, and that of a hold.
_CLOCK_NAME, _HOLD_NAME = ANYTHING, Region("=")
# rqlite begins transactions with a plain BEGIN. If a SELECT comes first, the transaction fails on a node where
# another process reads the database file at that moment, and this node never applies it. A write takes the lock
# first.
TAKE_LOCK = f"DELETE FROM {VERSIONS} WHERE 0"
TIME = f"SELECT (SELECT n FROM {VERSIONS} WHERE name = '{_CLOCK_NAME}') AS n"
CLOCK = f"{TIME}, schema_version FROM pragma_schema_version"
# A random number that the database keeps under this name. It tells files of other clusters from those of this one.
DATABASE = "database"
DATABASE_AND_CLOCK = (
    f"SELECT coalesce((SELECT n FROM {VERSIONS} WHERE name = '{DATABASE}'), 0), "
    f"coalesce((SELECT n FROM {VERSIONS} WHERE name = '{_CLOCK_NAME}'), 0)"
)
# The parameters: the time, the written names, the observed times. To compile the text is most of the work, so it is
# short. A path without $ makes json_extract fail. With `temp.`, no table of the user can be meant by json_each.
_NOTE = (
    f"REPLACE INTO {VERSIONS} SELECT value, (SELECT max(?1, 1 + coalesce(max(iif(v.n > seen.value, "
    "json_extract('{}', 'pyrqlite:' || key), v.n)), 0)) "
    f"FROM temp.json_each(?3) AS seen CROSS JOIN {VERSIONS} AS v ON v.name = key) FROM temp.json_each(?2)"
)
# The list of names ends with that of the new row: its rowid is added.
_NOTE_INSERTED = f"{_NOTE[:-1]} || (last_insert_rowid() & 1023) || '\"]')"
_NEVER = 1 << 62
_BEGIN = (
    f"INSERT INTO {VERSIONS} SELECT value, ? FROM temp.json_each(?) "
    f"WHERE NOT EXISTS (SELECT 1 FROM {VERSIONS})"
)
_CHANGED_WITH_SCHEMA = (
    f"REPLACE INTO {VERSIONS} SELECT '{EVERYTHING}', (SELECT n FROM {VERSIONS} WHERE name = '{_CLOCK_NAME}') "
    f"FROM {VERSIONS} WHERE name = '{SCHEMA}' AND n > ?"
)
END_HOLD = f"DELETE FROM {VERSIONS} WHERE name = '{_HOLD_NAME}'"
_HOLD_MICROSECONDS = 1_000_000


class Clock:
    """The latest time of the version table that this process knows."""

    _lock: Any

    def __init__(self) -> None:
        self.latest = 0
        with_lock(self)

    def read(self, result: Result) -> int:
        """Return the time in the result of CLOCK; 0 if there is no version table yet."""
        found = 0 if result.error is not None else result.values[0][0] or 0
        self.note(found)
        return found

    def note(self, time: int) -> None:
        """Note a time that the version table has reached."""
        if time > self.latest:
            with self._lock:
                self.latest = max(self.latest, time)

    def next(self) -> int:
        """Return the time for a write, in microseconds: later than all that this process knows."""
        return max(self.latest + 1, time.time_ns() // 1000)


def check_and_note(
    written: Collection[Region],
    observed: Mapping[Region, int],
    now: int,
    inserted: str | None = None,
    *,
    waits: bool = True,
) -> Item:
    """Return the statement that notes a write to these names. It fails if a name in `observed` has a newer time.

    The time is `now` (of `Clock.next`), or a later one if another client's clock is ahead. `inserted` is a table
    with a new row whose key SQLite makes: the statement also notes this key, so it has to follow the INSERT. If it
    `waits`, it fails during a `hold`.
    """
    names = [_CLOCK_NAME, *written]
    seen = {
        _CLOCK_NAME: _NEVER,
        **observed,
    }  # max() needs the clock, which conflicts only if observed
    if waits:
        seen[_HOLD_NAME] = now - _HOLD_MICROSECONDS
    if inserted is None:
        return [_NOTE, now, _json(names), _json(seen)]
    return [_NOTE_INSERTED, now, _json([*names, f"{inserted}:"])[:-2], _json(seen)]


def begin(now: int) -> Item:
    """Return the first note of a new version table, to everything; it does nothing if there are others."""
    return item(_BEGIN, [now, _json([_CLOCK_NAME, EVERYTHING])])


def note_everything_if_newer(schema_time: int) -> Item:
    """Return the statement that notes a change of everything if the schema is newer than `schema_time`."""
    return item(_CHANGED_WITH_SCHEMA, [schema_time])


def hold(now: int) -> Item:
    """Return the statement that makes all other writes wait, for a transaction that could never commit otherwise.

    END_HOLD ends it, in a request of its own, which no node can refuse. Without that it ends after a second.
    """
    return item(f"REPLACE INTO {VERSIONS} VALUES ('{_HOLD_NAME}', ?)", [now])


def name_database(number: int) -> Item:
    """Return the statement that gives the database this number, if it has none."""
    return item(f"INSERT OR IGNORE INTO {VERSIONS} VALUES ('{DATABASE}', ?)", [number])


def times_of(names: Sequence[str]) -> Item:
    """Return the query for the names with their times; 0 for those that were never written."""
    text = f"SELECT value, coalesce((SELECT n FROM {VERSIONS} WHERE name = value), 0) FROM temp.json_each(?)"
    return [text, _json(names)]


def is_latest(now: int) -> Item:
    """Return the statement that affects one row if the clock shows exactly `now`, and changes nothing."""
    return item(f"UPDATE {VERSIONS} SET n = n WHERE name = '{_CLOCK_NAME}' AND n = ?", [now])


def newer_names(observed: Mapping[Region, int]) -> Item:
    """Return the query for the names in `observed` that have a newer time."""
    text = f"SELECT name FROM temp.json_each(?) AS seen CROSS JOIN {VERSIONS} ON name = key WHERE n > seen.value"
    return [text, _json(observed)]


def _json(value: Sequence[str] | Mapping[Region, int]) -> str:
    if isinstance(value, Mapping):
        return dumps({str(key): n for key, n in value.items()}).decode()
    return dumps([*map(str, value)]).decode()


def is_conflict(error: str | None) -> bool:
    """Return whether a `check_and_note` has failed because a name is newer."""
    return error is not None and "pyrqlite:" in error and not is_held(error)


def is_held(error: str | None) -> bool:
    """Return whether a `check_and_note` has failed because of a hold."""
    return error is not None and error.endswith(f"pyrqlite:{_HOLD_NAME}'")
