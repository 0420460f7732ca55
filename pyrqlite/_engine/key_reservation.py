"""Give keys to new rows before they are inserted. `_plan/row_keys.py` explains why."""

from __future__ import annotations

from typing import NamedTuple

from pyrqlite._engine.prepare import Rows
from pyrqlite._engine.send_write import retry_missing_table
from pyrqlite._engine.session import Session, send_repeatable
from pyrqlite._plan.driver_tables import ROW_KEYS
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.row_keys import (
    KEY_TAKEN,
    UnkeyedInsert,
    reservation,
)
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._sql.schema import Table
from pyrqlite._transport.io import Flow
from pyrqlite.errors import DatabaseError

# After the largest integer SQLite would choose keys at random.
_LARGEST = 1 << 62


def reserve_keys(session: Session, table: Table, count: int, after: int) -> Flow[int | None]:
    """Reserve `count` consecutive keys greater than `after`, and return the first; None if there is no room."""
    ranges = session.database.row_keys
    first = ranges.take(table, count, after)
    if first is not None:
        return first
    size = ranges.size(table, count)
    following = yield from retry_missing_table(
        session, ROW_KEYS, lambda: _reserve(session, table, size, after)
    )
    if following is None:
        return None
    first = following - size
    ranges.put(table, first + count, following, size)
    return first


def _reserve(session: Session, table: Table, size: int, after: int) -> Flow[int | None]:
    """Reserve so many keys on the server, and return the one that follows them."""
    items = reservation(table, size, after)
    answer = yield from send_repeatable(session, items, REQUEST)
    results = [result.check() for result in answer.results]
    following: int = results[-1].values[0][0]
    return following if results[-2].rows_affected and following < _LARGEST else None


class KeyedRows(NamedTuple):
    """A write, after the driver has decided where the keys of its new rows come from."""

    plan: WritePlan
    rows: Rows
    keys: range | None = None  # the reserved keys that are among the values
    column: str = ""  # of these keys, as SQLite names it in an error
    unkeyed: UnkeyedInsert | None = None  # if the server has to find keys after all reserved ones


class KeyTakenError(Exception):
    """Another program has inserted a row with a reserved key: nothing was inserted."""


def check_key_taken(keyed: KeyedRows, error: DatabaseError) -> None:
    """Raise KeyTakenError if an INSERT has failed because of a key that the driver has given to it."""
    text = str(error)
    if keyed.keys and (KEY_TAKEN in text or text == f"UNIQUE constraint failed: {keyed.column}"):
        raise KeyTakenError from None


def give_keys(
    session: Session, plan: WritePlan, rows: Rows, after: int = 0
) -> Flow[KeyedRows | None]:
    """Give reserved keys greater than `after` to an INSERT that is run once for each of `rows`.

    None if these have keys already, or the table has no room for more.
    """
    insert = plan.keys
    if insert is None or insert.has_keys(rows):
        return None
    per_run = len(insert.numbers)
    first = yield from reserve_keys(session, insert.table, per_run * len(rows), after)
    if first is None:
        return None
    keys = range(first, first + per_run * len(rows))
    pairs = zip(rows, keys[::per_run], strict=True)
    if insert.appends_key:  # the same as below, but faster
        rows = [(*values, key) for values, key in pairs]
    else:
        rows = [insert.with_keys(values, key) for values, key in pairs]
    assert insert.table.rowid_column is not None
    column = f"{insert.table.name}.{insert.table.rowid_column.name}"
    return KeyedRows(plan.variant(insert.keyed), rows, keys, column)


def avoid_reserved_keys(session: Session, plan: WritePlan, rows: Rows) -> Flow[KeyedRows]:
    """Keep an INSERT outside of transactions from taking a reserved key."""
    unchanged = KeyedRows(plan, rows)
    if plan.schema is None or ROW_KEYS not in plan.schema.tables:
        return unchanged
    insert = plan.keys
    # With AUTOINCREMENT, keys are reserved in SQLite's own sequence.
    if insert is None or insert.table.autoincrement or insert.has_keys(rows):
        return unchanged
    # A subquery finds the key of a single row, which saves the request for a reservation.
    if len(insert.numbers) == 1:
        return KeyedRows(plan.variant(insert.unkeyed), rows, unkeyed=insert)
    return (yield from give_keys(session, plan, rows)) or unchanged
