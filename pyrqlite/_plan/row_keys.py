"""Reserve the keys of new rows before the rows are inserted, so that INSERTs of several clients never conflict.

A process reserves a range of keys: first as many as it needs, then more if it uses them up quickly. After a second
it drops what is left. Else an idle process could use old keys hours later, and its rows would come before newer
ones.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from pyrqlite._forks import with_lock
from pyrqlite._plan.driver_tables import ROW_KEYS
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql.dml import Insert, parse_insert
from pyrqlite._sql.identifiers import fold, quote_name, quote_text
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Table, cached_by_schema, written_table
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._sql.tokens import TokenKind

_SECONDS = 1.0
_MOST_KEYS = 1000
_MOST_PLACEHOLDERS = 32766
# Part of the error if another row has the reserved key, for an INSERT that resolves conflicts.
KEY_TAKEN = "pyrqlite:key taken"


class UnkeyedInsert(NamedTuple):
    """An INSERT without keys, rewritten as a `statement` with one more placeholder for the key of each row.

    `numbers` are those of the keys among the values, of which the application gives the first `given` ones. `safe`
    is the statement for reserved keys: if the INSERT resolves conflicts, it fails if a key is taken. With `order`
    both take the values with these numbers, in this order. `place` is that of the key in a row.
    """

    table: Table
    statement: Statement
    numbers: Sequence[int]
    given: int
    safe: Statement
    order: Sequence[int] | None
    place: int

    @property
    def may_skip_rows(self) -> bool:
        """Whether it can succeed without inserting all of its rows: by a conflict, or by a trigger."""
        return self.safe is not self.statement or bool(self.table.triggers)

    def takes(self, values: Sequence[object]) -> bool:
        """Return whether these values contain no keys."""
        if self.numbers[0] > self.given:
            return True
        return all(values[number - 1] is None for number in self.numbers if number <= len(values))

    def with_keys(self, values: Sequence[object], first: int | None) -> list[object]:
        """Return the values for the statement, with keys from `first` on, or with NULL for None."""
        found = [*values, *[None] * (max(self.numbers) - len(values))]
        for place, number in enumerate(self.numbers):
            found[number - 1] = None if first is None else first + place
        return found if self.order is None else [found[number - 1] for number in self.order]


@cached_by_schema
def unkeyed_insert(statement: Statement, schema: Schema) -> UnkeyedInsert | None:
    """Return how to give keys to the rows of an INSERT or REPLACE.

    None if the statement has keys, or if its rows are those of a query.
    """
    insert = parse_insert(statement)
    table = written_table(statement, schema)
    if (
        insert is None
        or table is None
        or table.rowid_column is None
        or insert.cores
        or insert.schema not in ("", "main")
        or _may_update_key(statement, insert, table.rowid_column.name)
        # Its triggers may insert more rows into the same table, whose keys are reserved.
        or (
            fold(table.name) in schema.inserted_by_triggers
            and any(trigger.text.event == "INSERT" for trigger in table.triggers)
        )
        or statement.placeholders.count + max(len(insert.rows), 1) > _MOST_PLACEHOLDERS
    ):
        return None
    column = quote_name(table.rowid_column.name)
    columns = insert.columns or tuple(fold(each.name) for each in table.insertable)
    if any(table.is_rowid(name) for name in columns):
        return None
    tokens, count = statement.tokens, statement.placeholders.count
    names: list[Edit] = []
    key_name = fold(table.rowid_column.name)
    key_place = (*columns, key_name).index(key_name) if insert.rows else 0
    keys: list[_Place] | None
    if not insert.rows:  # DEFAULT VALUES
        first, last = tokens[insert.source], tokens[insert.source + 1]
        keys = [_Place(count + 1, first.start, last.end, f"({column}) VALUES (", ")")]
    elif key_name in columns:
        keys = _open_cells(statement, insert, key_place)
        if keys is None:
            return None
    elif len(split_commas(tokens, insert.rows[0][0] + 1, insert.rows[0][1])) != len(columns):
        return None  # SQLite tells the counts
    else:
        opening = tokens[insert.columns_end].start
        names = [Edit(opening, opening, f", {column}")]
        ends = [tokens[end].start for _, end in insert.rows]
        keys = [_Place(number, end, end, ", ") for number, end in enumerate(ends, count + 1)]
    starts = {key.start for key in keys}
    others = [
        _Place(number, token.start, token.end)
        for number, token in statement.placeholders.occurrences
        if token.start not in starts
    ]
    order = [place.number for place in sorted([*keys, *others], key=attrgetter("start"))]
    uses = Counter(order)
    if any(uses[key.number] > 1 for key in keys):
        return None
    # SQLite compares each number with all earlier ones. In a statement of many rows that takes long.
    is_plain = len(keys) > 1 and len(uses) == len(order)

    def build(before: str = "", after: str = "") -> Statement:
        """Return the statement with this text around each key."""
        edits = names + [place.edit(is_plain) for place in others]
        edits += [key.edit(is_plain, before, after) for key in keys]
        return parse(splice(statement.text, edits))

    keyed = safe = build()
    if insert.resolution or insert.upsert or table.text.resolves_conflicts:
        # Else it would replace, update or skip a row because of a key that the application has not given.
        taken = f"EXISTS (SELECT 1 FROM {quote_name(table.name)} WHERE {column} = pyrqlite_key)"
        failure = f"json_extract('{{}}', '{KEY_TAKEN} ' || pyrqlite_key)"
        safe = build(
            f"(SELECT CASE WHEN {taken} THEN {failure} ELSE pyrqlite_key END FROM (SELECT ",
            " AS pyrqlite_key))",
        )
    numbers = [key.number for key in keys]
    return UnkeyedInsert(table, keyed, numbers, count, safe, order if is_plain else None, key_place)


class _Place(NamedTuple):
    """The place of the placeholder with this number in the new statement, and the text around it."""

    number: int
    start: int
    end: int
    before: str = ""
    after: str = ""

    def edit(self, is_plain: bool, before: str = "", after: str = "") -> Edit:
        placeholder = "?" if is_plain else f"?{self.number}"
        text = f"{self.before}{before}{placeholder}{after}{self.after}"
        return Edit(self.start, self.end, text)


def _may_update_key(statement: Statement, insert: Insert, key: str) -> bool:
    """Return whether the upsert clause names the key: it may change the key of a row."""
    names = {fold(key), *ROWID_NAMES}
    clause = statement.tokens[insert.source_end : statement.returning]
    return insert.updates and any(fold(token.name) in names for token in clause)


def _open_cells(statement: Statement, insert: Insert, place: int) -> list[_Place] | None:
    """Return the places of the keys in an INSERT that names their column; None if one is no placeholder or NULL."""
    tokens, count = statement.tokens, statement.placeholders.count
    occurrences = {token.start: number for number, token in statement.placeholders.occurrences}
    found = []
    for opening, end in insert.rows:
        ranges = split_commas(tokens, opening + 1, end)
        if place >= len(ranges) or ranges[place][1] - ranges[place][0] != 1:
            return None
        cell = tokens[ranges[place][0]]
        if cell.kind is not TokenKind.PARAMETER and cell.keyword != "NULL":
            return None
        number = occurrences.get(cell.start)
        if number is None:
            count += 1
        found.append(_Place(number or count, cell.start, cell.end))
    return found


@lru_cache(maxsize=256)
def next_key(table: Table) -> str:
    """Return SQL for a key after all that exist or are reserved."""
    reserved = f"SELECT next FROM {ROW_KEYS} WHERE name = {quote_text(fold(table.name))}"
    return f"max({_largest_key(table)} + 1, coalesce(({reserved}), 0))"


def _largest_key(table: Table) -> str:
    assert table.rowid_column is not None
    key = quote_name(table.rowid_column.name)
    return f"coalesce((SELECT max({key}) FROM {quote_name(table.name)}), 0)"


def reservation(table: Table, count: int, after: int) -> list[Item]:
    """Return the statements that reserve `count` keys after `after`; the last one returns the next free key.

    They may be repeated without harm: unused keys are gaps.
    """
    last = f"max({_largest_key(table)}, ?2)"
    if table.autoincrement:  # SQLite's own sequence, which all clients respect
        name = quote_text(table.name)
        taken = f"max(seq, {last})"
        return [
            f"INSERT INTO sqlite_sequence (name, seq) SELECT {name}, 0 "
            f"WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = {name})",
            item(
                f"UPDATE sqlite_sequence SET seq = {taken} + ?1 WHERE name = {name} AND {taken} < 1 << 62",
                [count, after],
            ),
            f"SELECT seq + 1 FROM sqlite_sequence WHERE name = {name}",
        ]
    name = quote_text(fold(table.name))
    return [
        item(
            f"INSERT INTO {ROW_KEYS} VALUES ({name}, {last} + 1 + ?1) "
            f"ON CONFLICT (name) DO UPDATE SET next = max(next, {last} + 1) + ?1",
            [count, after],
        ),
        f"SELECT next FROM {ROW_KEYS} WHERE name = {name}",
    ]


# After a change of the schema: a new table with an old name begins with the key 1 again.
FORGET_ROW_KEYS = f"DELETE FROM {ROW_KEYS}"


class _Range:
    """The keys from `next` up to `stop`, of `size` that were reserved at `time`."""

    def __init__(self, next: int, stop: int, size: int, time: float) -> None:
        self.next, self.stop, self.size, self.time = next, stop, size, time


class KeyRanges:
    """The keys that this process has reserved, by table."""

    _lock: Any

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._ranges: dict[str, _Range] = {}
        with_lock(self, KeyRanges.clear)  # a forked process must not use the parent's keys

    def take(self, table: Table, count: int, after: int) -> int | None:
        """Take `count` consecutive keys after `after`, and return the first; None if there are not enough."""
        with self._lock:
            found = self._ranges.get(fold(table.name))
            if (
                found is None
                or self._clock() - found.time > _SECONDS
                or found.next <= after
                or found.next + count > found.stop
            ):
                return None
            found.next += count
            return found.next - count

    def size(self, table: Table, count: int) -> int:
        """Return how many keys to reserve if `count` are needed."""
        found = self._ranges.get(fold(table.name))
        if found is None or self._clock() - found.time > _SECONDS:
            return count
        return max(count, min(2 * found.size, _MOST_KEYS))

    def put(self, table: Table, next: int, stop: int, size: int) -> None:
        """Store what is left of a new range."""
        with self._lock:
            self._ranges[fold(table.name)] = _Range(next, stop, size, self._clock())

    def clear(self) -> None:
        """Drop all keys: after a conflict, or a change of the schema."""
        with self._lock:
            self._ranges.clear()
