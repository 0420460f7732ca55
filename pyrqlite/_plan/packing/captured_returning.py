"""Capture the rows of a RETURNING on the server, so that they can be stored with the idempotency key of the write.

SQL cannot use the result of a RETURNING. So the write goes without that clause, and a TEMP trigger collects what
it would have shown. The trigger is made and dropped in the transaction of the write: no other request meets it.

    rule                                                without it
    only plain columns                                  in an expression, NEW.x lacks the affinity of its column
    only ordinary tables                                views and virtual tables have no AFTER trigger
    no trigger or foreign key makes the same change     their rows would be captured too
    collect rows in a table, and join them once         appending to one text takes quadratic time
    abort beyond MAX_BYTES                             a huge result would stay in the database
    measure the values, not their JSON                  versions of SQLite print a REAL differently, so only some
                                                        nodes might abort

The rows wait in the table of idempotency keys, in negative slots, which no key has. There, `counts` is a packed
row, and `sequence` is the size of all rows so far.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from pyrqlite._plan.binding.cascades import changes_of, fired_by, side_effects
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.packed_returning import PackedReturning, pack_returning
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, written_table
from pyrqlite._sql.statement import Statement

MAX_BYTES = 256 * 1024
TOO_LARGE = "pyrqlite: the rows of RETURNING are too large to keep"
_BYTES_PER_VALUE = 8  # besides those of a text or blob

_ROWS = f"FROM {IDEMPOTENCY_KEYS} WHERE slot < 0"
# SQL for all captured rows as one text. JSON has neither a raw tab nor a raw line break.
CAPTURED_TEXT = (
    "(SELECT ifnull(group_concat(counts, char(9)), '')"
    f" FROM (SELECT counts {_ROWS} ORDER BY slot DESC))"
)


def captured_rows(text: str) -> list[list[str]]:
    """Return the rows in a value of CAPTURED_TEXT, in the form that `PackedReturning.rows` takes."""
    return [row.split("\n") for row in text.split("\t") if row]


class Capture(NamedTuple):
    """The triggers that see exactly the rows of a RETURNING."""

    table: str  # quoted
    events: tuple[str, ...]  # an upsert has two
    packed: PackedReturning  # its values are columns of NEW or OLD

    def begin(self, packing: str) -> str:
        """Return the statements that make the triggers, with a packing of `_plan/binding/result_columns.py`."""
        values = self.packed.values
        size = f"{_BYTES_PER_VALUE * len(values)}+" + join_terms(
            "+",
            (
                f"iif(typeof({each}) IN ('text','blob'),length(CAST({each} AS BLOB)),0)"
                for each in values
            ),
        )
        row = "||char(10)||".join(self.packed.arrays(packing))
        # Beside min(), `sequence` is that of the same row: the last one that was captured.
        body = (
            f"INSERT INTO {IDEMPOTENCY_KEYS} SELECT n, 0,"
            f" iif(size > {MAX_BYTES}, RAISE(ABORT, '{TOO_LARGE}'), size), {row}"
            f" FROM (SELECT ifnull(min(slot), 0) - 1 AS n, ifnull(sequence, 0) + {size} AS size {_ROWS})"
        )
        return "; ".join(
            f"CREATE TEMP TRIGGER {INTERNAL_PREFIX}{event} AFTER {event} ON main.{self.table} BEGIN {body}; END"
            for event in self.events
        )

    def end(self) -> str:
        """Return the statements that remove the triggers, and the rows that they have collected."""
        drops = (f"DROP TRIGGER temp.{INTERNAL_PREFIX}{event}" for event in self.events)
        return "; ".join([*drops, f"DELETE {_ROWS}"])


def plan_capture(statement: Statement, schema: Schema | None) -> Capture | None:
    """Return how to capture the rows of a write with RETURNING; None if triggers might see other rows or values."""
    write, table = statement.tree, written_table(statement, schema)
    if schema is None or table is None or not isinstance(write, tree.Write):
        return None
    if table.kind != "table" or table.name.startswith(("sqlite_", INTERNAL_PREFIX)):
        return None
    packed, name = pack_returning(statement, schema), quote_name(table.name)
    is_plain = all(each.startswith(f"{name}.") for each in packed.values)
    if not is_plain or _may_be_nested(write, schema):
        return None
    row = "OLD" if isinstance(write, tree.Delete) else "NEW"
    values = tuple(row + each.removeprefix(name) for each in packed.values)
    events = tuple(each.event for each in changes_of(write))
    return Capture(name, events, replace(packed, values=values))


def _may_be_nested(write: tree.Write, schema: Schema) -> bool:
    """Return whether a trigger or a foreign key may make the same kind of change to the table as the write."""
    own = [*changes_of(write)]
    others = [each for change in own for each in side_effects(schema, change)]
    triggers = (each for change in own + others for each in fired_by(schema, change))
    if any(isinstance(each.definition, tree.Unknown) for each in triggers):
        return True
    kinds = {(each.table, each.event) for each in own}
    return any((each.table, each.event) in kinds for each in others)
