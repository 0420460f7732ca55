"""Rewrite an INSERT so that the driver can pass the keys of its rows, and build the SQL that reserves keys.

A program needs the key of a new row at once, but its transaction reaches the server only at the commit. If
SQLite chose the key, concurrent transactions would all get the one after the largest, and all but one would
conflict. So a client reserves a range of keys, and passes each as one more parameter:

    INSERT INTO t(a) VALUES (?)     becomes
    INSERT INTO t(a, "id") VALUES (?1, ?2)

This applies to an INTEGER PRIMARY KEY. Reservations are stored in sqlite_sequence for a table with
AUTOINCREMENT, and otherwise in the driver's table `ROW_KEYS`, which other programs ignore. So a reserved key may
be taken all the same. The rewritten INSERT then always fails, and never replaces, updates or skips a row because
of it.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.binding.system_table_names import ROW_KEYS
from pyrqlite._plan.binding.used_tables import used_tables
from pyrqlite._protocol.messages import WireStatement, wire_statement
from pyrqlite._protocol.sql_errors import fail_with_value
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Table, written_table
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.types import Value

SEQUENCES = "sqlite_sequence"
# The driver gives no larger key. After the largest integer SQLite chooses keys at random.
MAX_KEY = 1 << 62
_MAX_PLACEHOLDERS = 32766
# Part of the error if another row has the reserved key, for an INSERT that might not fail by itself.
KEY_TAKEN = "pyrqlite:key taken"
# The alias of the table in the check that all keys of an INSERT of several rows are free.
TAKEN_KEYS = "_pyrqlite_taken"


@dataclass(frozen=True)
class UnkeyedInsert:
    """An INSERT that may leave the keys to SQLite, rewritten with a placeholder for the key of each row."""

    table: Table
    keyed_text: str
    unkeyed_text: str  # with the column for the keys, but NULL in it
    may_skip_rows: bool  # whether a conflict or a trigger lets it succeed without inserting a row
    numbers: Sequence[int]  # of the placeholders for the keys
    given: int  # how many values the application gives
    order: Sequence[int] | None  # if `keyed_text` has plain `?`: the parameter number of each
    place: int  # the index of the key in a row of VALUES
    next_key: str  # SQL for a key after all that exist or are reserved

    @property
    def appends_key(self) -> bool:
        """Whether it has one row, whose key follows the values of the application. That is the usual case."""
        return self.numbers == [self.given + 1]

    @cached_property
    def keyed(self) -> Statement:
        """The statement that takes the parameters from `with_keys`. It fails if a key is taken."""
        return parse(self.keyed_text)

    @cached_property
    def unkeyed(self) -> Statement:
        """The statement that takes the application's own parameters, and leaves the keys to SQLite."""
        return parse(self.unkeyed_text)

    def has_keys(self, rows: Sequence[Sequence[Value]]) -> bool:
        """Return whether the application gives a key in any of these rows of values."""
        for number in self.numbers:
            if number <= self.given and any(values[number - 1] is not None for values in rows):
                return True
        return False

    def with_keys(self, values: Sequence[Value], first: int) -> list[Value]:
        """Return the parameters for `keyed`: those of the application, and consecutive keys from `first` on."""
        found = [*values, *[None] * (max(self.numbers) - len(values))]
        for key, number in enumerate(self.numbers, first):
            found[number - 1] = key
        return found if self.order is None else [found[number - 1] for number in self.order]


def unkeyed_insert(statement: Statement, schema: Schema) -> UnkeyedInsert | None:
    """Return how to pass keys for the rows of an INSERT or REPLACE; None if the driver cannot.

    That is so if the table has no INTEGER PRIMARY KEY, if the text gives a key other than NULL or a placeholder,
    if the rows come from a query, or if an upsert or a trigger may choose keys in the same table, or if a BEFORE
    trigger reads the key.
    """
    insert, table = statement.tree, written_table(statement, schema)
    if not isinstance(insert, tree.Insert) or table is None or table.rowid_column is None:
        return None
    columns = inserted_columns(insert, table)
    if not has_plain_rows(insert, table, columns):
        return None
    if (insert.upserts or table.triggers) and _may_take_other_keys(statement, table, schema):
        return None
    if _trigger_reads_key(table, table.rowid_column.name):
        return None
    return _with_key_placeholders(statement, insert, table, table.rowid_column.name)


def _trigger_reads_key(table: Table, key: str) -> bool:
    """Return whether a BEFORE INSERT trigger reads the new key. It must see -1 for an automatic key."""
    return any(
        each.table and each.table.folded == "new" and each.name.folded in (fold(key), *ROWID_NAMES)
        for trigger in table.triggers
        if trigger.fires_on("INSERT") and not trigger.fires_after
        for each in trigger.definition.walk(tree.Reference)
    )


def _with_key_placeholders(
    statement: Statement, insert: tree.Insert, table: Table, key: str
) -> UnkeyedInsert | None:
    """Rewrite an INSERT so that each row has a placeholder for the column `key`; None if that is not possible."""
    given = statement.placeholders.count
    place, keys, edits = _key_slots(insert, table, key, given)
    if not keys or given + len(keys) > _MAX_PLACEHOLDERS:
        return None
    existing = {_Slot(each.number, each.start, each.stop) for each in statement.placeholders.all}
    others = existing - {*keys}
    order = [slot.number for slot in sorted([*keys, *others], key=attrgetter("start"))]
    uses = Counter(order)
    if any(uses[slot.number] > 1 for slot in keys):
        return None  # another column would get the key in place of NULL
    # SQLite compares each number with all earlier ones. In a statement of many rows that takes long.
    is_numbered = len(keys) == 1 or len(uses) < len(order)
    keyed = _placeholder_edits(insert, table, key, keys, others, is_numbered=is_numbered)
    unkeyed = [slot.fill("NULL") for slot in keys if slot.number > given]
    return UnkeyedInsert(
        table,
        keyed_text=splice(statement.text, edits + keyed),
        unkeyed_text=splice(statement.text, edits + unkeyed),
        may_skip_rows=_resolves_conflicts(insert, table) or bool(table.triggers),
        numbers=[slot.number for slot in keys],
        given=given,
        order=None if is_numbered else order,
        place=place,
        next_key=next_key(table),
    )


def _key_slots(
    insert: tree.Insert, table: Table, key: str, given: int
) -> tuple[int, list[_Slot], list[Edit]]:
    """Return the position of the key in a row, its slot in each row, and the edits to the list of columns.

    `given` is the number of placeholders that the statement has already.
    """
    if not insert.rows:  # DEFAULT VALUES
        source = insert.source
        return (
            0,
            [_Slot(given + 1, source.start, source.stop, f"({quote_name(key)}) VALUES (", ")")],
            [],
        )
    columns = inserted_columns(insert, table)
    if insert.columns is None or fold(key) in columns:
        place = columns.index(fold(key))
        return place, _slots_in([row.items[place] for row in insert.rows], given), []
    ends = (row.items[-1].stop for row in insert.rows)
    slots = [_Slot(number, end, end, ", ") for number, end in enumerate(ends, given + 1)]
    after_names = insert.columns.names[-1].stop
    return len(columns), slots, [Edit(after_names, after_names, f", {quote_name(key)}")]


def _placeholder_edits(
    insert: tree.Insert,
    table: Table,
    key: str,
    keys: Sequence[_Slot],
    others: Iterable[_Slot],
    *,
    is_numbered: bool,
) -> list[Edit]:
    """Return the edits that write a placeholder into each slot: those for the `keys`, and all `others`."""
    placeholder = ("?{}" if is_numbered else "?").format
    may_miss_taken_key = _resolves_conflicts(insert, table) or any(
        each.ignores for each in table.triggers
    )
    if not is_numbered:  # a plain `?` can stay
        others = [slot for slot in others if slot.stop - slot.start > 1]
    first, *later = keys
    value = placeholder(first.number)
    # The INSERT must not replace, update or skip a row because of a key that the application has not given.
    # The first row checks all keys: a subquery in each row would take ten times as long to plan.
    if may_miss_taken_key:
        value = _unless_taken(table.name, key, value, len(keys))
    return [first.fill(value), *(slot.fill(placeholder(slot.number)) for slot in (*later, *others))]


def _resolves_conflicts(insert: tree.Insert, table: Table) -> bool:
    return bool(insert.resolution or insert.upserts or table.resolves_conflicts)


def consumes_every_key(table: Table) -> bool:
    """Return whether each row of an INSERT uses up a key, even if it is skipped, and no trigger runs first."""
    definitions = (each.definition for each in table.triggers if each.fires_on("INSERT"))
    return table.autoincrement and all(
        isinstance(each, tree.CreateTrigger) and each.timing == "AFTER" for each in definitions
    )


def inserted_columns(insert: tree.Insert, table: Table) -> Sequence[str]:
    """Return the folded names of the columns that the INSERT has values for."""
    return (
        insert.columns.folded if insert.columns else [fold(each.name) for each in table.insertable]
    )


def has_plain_rows(insert: tree.Insert, table: Table, columns: Sequence[str]) -> bool:
    """Return whether the INSERT lists rows that fit these columns. If they do not fit, SQLite words the error."""
    database = insert.target.name.schema
    if (database and database.folded != "main") or any(map(table.is_rowid, columns)):
        return False
    if isinstance(insert.source, tree.DefaultValues):
        return insert.columns is None
    return {len(row.items) for row in insert.rows} == {len(columns)}


def _may_take_other_keys(statement: Statement, table: Table, schema: Schema) -> bool:
    """Return whether an upsert or a trigger may give a row a key that is reserved for another one."""
    found = used_tables(statement, schema)
    return found is None or fold(table.name) in found.rekeyed


class _Slot(NamedTuple):
    """A span of the old statement that gets the placeholder with this number, and the text around it."""

    number: int
    start: int
    stop: int
    before: str = ""
    after: str = ""

    def fill(self, text: str) -> Edit:
        return Edit(self.start, self.stop, self.before + text + self.after)


def _slots_in(cells: Sequence[tree.Expression], given: int) -> list[_Slot]:
    """Return slots in place of the cells for keys; none if a cell is neither a placeholder nor NULL."""
    unused_numbers = itertools.count(given + 1)
    slots = []
    for cell in cells:
        match cell:
            case tree.Parameter(number):
                slots.append(_Slot(number, cell.start, cell.stop))
            case tree.Literal(None):
                slots.append(_Slot(next(unused_numbers), cell.start, cell.stop))
            case _:
                return []
    return slots


def _unless_taken(table: str, column: str, key: str, count: int) -> str:
    """Return SQL for a key, which fails with KEY_TAKEN if a row has one of the `count` keys from it on."""
    rows, test = quote_name(table), "= pyrqlite_key"
    if count > 1:
        rows += f" AS {TAKEN_KEYS}"
        test = f"BETWEEN pyrqlite_key AND pyrqlite_key + {count - 1}"
    taken = f"EXISTS (SELECT 1 FROM {rows} WHERE {quote_name(column)} {test})"
    # The CAST shows the sandbox that no REAL becomes a text, which old servers do in another way.
    failure = fail_with_value(f"'{KEY_TAKEN} ' || CAST(pyrqlite_key AS INTEGER)")
    return f"(SELECT CASE WHEN {taken} THEN {failure} ELSE pyrqlite_key END FROM (SELECT {key} AS pyrqlite_key))"


def key_placeholders(insert: tree.Insert, table: Table) -> list[tree.Parameter]:
    """Return the placeholder for the key of each row of `UnkeyedInsert.keyed`."""
    assert table.rowid_column is not None
    place = inserted_columns(insert, table).index(fold(table.rowid_column.name))
    return [next(row.items[place].walk(tree.Parameter)) for row in insert.rows]


def with_key(statement: Statement, place: int, key: str) -> Statement:
    """Return the INSERT with the SQL `key` at index `place` of its first row. The value there must be NULL."""
    assert isinstance(statement.tree, tree.Insert)
    cell = statement.tree.rows[0].items[place]
    if cell.has(tree.Parameter):  # it has to stay, or later ones may get other numbers
        key = f"coalesce({key}, {statement.text_of(cell)})"
    return statement.variant(splice(statement.text, [Edit(cell.start, cell.stop, key)]))


def next_key(table: Table) -> str:
    """Return SQL for a key after all that exist or are reserved."""
    reserved = f"SELECT next FROM {ROW_KEYS} WHERE name = {quote_string(fold(table.name))}"
    return f"max({_largest_key(table)} + 1, coalesce(({reserved}), 0))"


def key_past_reserved(table: Table) -> str:
    """Return SQL for a key after all reserved ones, which gives NULL if none lies above the largest key.

    NULL lets SQLite choose, which leaves no gap for a skipped row.
    """
    return f"nullif({next_key(table)}, {_largest_key(table)} + 1)"


def last_keys(table: Table, *, has_reservations: bool = True) -> str:
    """Return the query for the largest key of a table, and the last reserved one or NULL."""
    if table.autoincrement:
        reserved = f"SELECT seq FROM {SEQUENCES} WHERE name = {quote_string(table.name)}"
    elif has_reservations:
        reserved = f"SELECT next - 1 FROM {ROW_KEYS} WHERE name = {quote_string(fold(table.name))}"
    else:
        reserved = "NULL"
    return f"SELECT {_largest_key(table)}, CAST(({reserved}) AS INTEGER)"


def _largest_key(table: Table) -> str:
    assert table.rowid_column is not None
    key = quote_name(table.rowid_column.name)
    return f"coalesce((SELECT max({key}) FROM {quote_name(table.name)}), 0)"


def reservation(table: Table, count: int, after: int) -> list[WireStatement]:
    """Return the statements that reserve `count` keys above `after`. The last one returns the next free key.

    A retry does no harm: keys that are reserved but never used are only gaps.
    """
    last = f"max({_largest_key(table)}, ?2)"
    if table.autoincrement:  # SQLite's own sequence, which all clients respect
        name = quote_string(table.name)
        taken = f"max(seq, {last})"
        return [
            f"INSERT INTO sqlite_sequence (name, seq) SELECT {name}, 0 "
            f"WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = {name})",
            wire_statement(
                f"UPDATE sqlite_sequence SET seq = {taken} + ?1 WHERE name = {name} AND {taken} < 1 << 62",
                [count, after],
            ),
            f"SELECT seq + 1 FROM sqlite_sequence WHERE name = {name}",
        ]
    name = quote_string(fold(table.name))
    return [
        wire_statement(
            f"INSERT INTO {ROW_KEYS} VALUES ({name}, {last} + 1 + ?1) "
            f"ON CONFLICT (name) DO UPDATE SET next = max(next, {last} + 1) + ?1",
            [count, after],
        ),
        f"SELECT next FROM {ROW_KEYS} WHERE name = {name}",
    ]


# Run after a change of the schema, so that a new table with an old name begins with the key 1 again.
FORGET_ROW_KEYS = f"DELETE FROM {ROW_KEYS}"
