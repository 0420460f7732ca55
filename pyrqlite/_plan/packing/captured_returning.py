"""Capture RETURNING rows on the server, to store them with the write's idempotency key.

SQL cannot consume the output of RETURNING. The driver therefore removes the clause and collects the
same rows with a TEMP trigger. The trigger is created and dropped inside the write's transaction, so
other requests never see it.

>>> schema = make_schema("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
>>> capture = plan_capture(parse("UPDATE t SET a = 1 RETURNING id"), schema)
>>> print(capture.begin(packing="{0}"))
CREATE TEMP TRIGGER _pyrqlite_UPDATE AFTER UPDATE ON main."t"
BEGIN INSERT INTO _pyrqlite_slots SELECT ..., json_array(NEW."id") FROM ...; END

The capture follows these rules. If a write breaks one of the first three, its rows are not
captured.

    rule                                  reason
    RETURNING lists only plain columns    in an expression, NEW.x loses its column's affinity
    the target is an ordinary table       views and virtual tables cannot have AFTER triggers
    no trigger or foreign key action      the rows that it changes would be captured too, as when
      makes the same kind of change to    a DELETE cascades to other rows of the same table
      the target table
    collect rows, then concatenate once   appending to a string takes quadratic time
    abort above MAX_BYTES                 a huge result would stay in the database
    measure the values, not their JSON    SQLite versions format REALs differently, so only some
                                          nodes might abort

Captured rows are staged in the idempotency key table, in otherwise unused negative slots. In these
slots, `counts` holds a packed row and `sequence` holds the cumulative size.
"""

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
_BYTES_PER_VALUE = 8  # fixed overhead, added to the length of a string or blob

_ROWS = f"FROM {IDEMPOTENCY_KEYS} WHERE slot < 0"
# SQL that joins all captured rows into one string. Tabs and newlines are safe separators, because
# JSON escapes them.
CAPTURED_TEXT = (
    "(SELECT ifnull(group_concat(counts, char(9)), '')"
    f" FROM (SELECT counts {_ROWS} ORDER BY slot DESC))"
)


def captured_rows(text: str) -> list[list[str]]:
    """Split the string that CAPTURED_TEXT returns into rows, each a list of JSON arrays.

    `PackedReturning.rows` decodes these rows.
    """
    return [row.split("\n") for row in text.split("\t") if row]


class Capture(NamedTuple):
    """The TEMP triggers that capture a write's RETURNING rows."""

    table: str  # quoted
    events: tuple[str, ...]  # an upsert has two
    packed: PackedReturning  # its values are columns of NEW or OLD

    def begin(self, packing: str) -> str:
        """Return the SQL that creates the triggers. `packing` is a `result_columns` template."""
        values = self.packed.values
        length = "iif(typeof({0}) IN ('text','blob'),length(CAST({0} AS BLOB)),0)"
        lengths = join_terms("+", (length.format(value) for value in values))
        size = f"{_BYTES_PER_VALUE * len(values)}+{lengths}"
        row = "||char(10)||".join(self.packed.arrays(packing))

        # In a query with min(), SQLite takes the bare column `sequence` from the row that has the
        # minimum. Slots count down, so that is the most recently captured row.
        body = (
            f"INSERT INTO {IDEMPOTENCY_KEYS} SELECT n, 0,"
            f" iif(size > {MAX_BYTES}, RAISE(ABORT, '{TOO_LARGE}'), size), {row}"
            f" FROM (SELECT ifnull(min(slot), 0) - 1 AS n, ifnull(sequence, 0) + {size} AS size {_ROWS})"
        )

        return "; ".join(
            f"CREATE TEMP TRIGGER {INTERNAL_PREFIX}{event} AFTER {event} ON main.{self.table} "
            f"BEGIN {body}; END"
            for event in self.events
        )

    def end(self) -> str:
        """Return the SQL that drops the triggers and deletes the captured rows."""
        drops = (f"DROP TRIGGER temp.{INTERNAL_PREFIX}{event}" for event in self.events)
        return "; ".join([*drops, f"DELETE {_ROWS}"])


def plan_capture(statement: Statement, schema: Schema | None) -> Capture | None:
    """Plan the capture of RETURNING rows, or return None if triggers cannot reproduce them."""
    write = statement.tree
    table = written_table(statement, schema)
    if schema is None or table is None or not isinstance(write, tree.Write):
        return None
    if table.kind != "table" or table.name.startswith(("sqlite_", INTERNAL_PREFIX)):
        return None

    packed = pack_returning(statement, schema)
    name = quote_name(table.name)
    is_plain = all(value.startswith(f"{name}.") for value in packed.values)
    if not is_plain or _may_be_nested(write, schema):
        return None

    row = "OLD" if isinstance(write, tree.Delete) else "NEW"
    values = tuple(row + value.removeprefix(name) for value in packed.values)
    events = tuple(change.event for change in changes_of(write))
    return Capture(name, events, replace(packed, values=values))


def _may_be_nested(write: tree.Write, schema: Schema) -> bool:
    """Return whether a trigger or foreign key action may make the same kind of change as `write`.

    An example is a DELETE that cascades to other rows of its target table.
    """
    direct = list(changes_of(write))
    others = [effect for change in direct for effect in side_effects(schema, change)]
    triggers = fired_by(schema, *direct, *others)
    if any(isinstance(trigger.definition, tree.Unknown) for trigger in triggers):
        return True

    kinds = {(change.table, change.event) for change in direct}
    return any((change.table, change.event) in kinds for change in others)
