"""Give keys to new rows before they are inserted. `_plan/row_keys.py` explains why."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from pyrqlite._engine.prepare import Prepared, prepare
from pyrqlite._engine.send_write import retry_missing_table
from pyrqlite._engine.session import CallOptions, Session, send_repeatable
from pyrqlite._plan.driver_tables import ROW_KEYS
from pyrqlite._plan.row_keys import (
    KEY_TAKEN,
    UnkeyedInsert,
    next_key,
    reservation,
    unkeyed_insert,
)
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._sql.parameters import apply_templates
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement, cached, parse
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
    """A statement, its values for each run, and the `keys` that the driver has given to its rows, in `column`."""

    statement: Statement
    values: Sequence[Any]
    keys: range | None = None
    column: str = ""


class KeyTakenError(Exception):
    """Another program has inserted a row with a reserved key: nothing was inserted."""


@contextmanager
def detect_taken_key(keyed: KeyedRows | None) -> Iterator[None]:
    """Raise KeyTakenError if an INSERT fails because of a key that the driver has given to it."""
    try:
        yield
    except DatabaseError as error:
        text = str(error)
        if keyed is None or not (
            KEY_TAKEN in text or text == f"UNIQUE constraint failed: {keyed.column}"
        ):
            raise
        raise KeyTakenError from None


def give_keys(
    session: Session, insert: UnkeyedInsert, values: Sequence[Sequence[object]], after: int = 0
) -> Flow[KeyedRows | None]:
    """Give keys greater than `after` to the rows of an INSERT that is run once for each of `values`.

    None if these have keys already, or the table has no room for more.
    """
    if insert.numbers[0] <= insert.given and not all(map(insert.takes, values)):
        return None
    rows = len(insert.numbers)
    first = yield from reserve_keys(session, insert.table, rows * len(values), after)
    if first is None:
        return None
    keys = range(first, first + rows * len(values))
    keyed: Sequence[Sequence[object]]
    if insert.numbers == [insert.given + 1]:  # the usual case, and bulk has to be fast
        keyed = [(*each, key) for each, key in zip(values, keys, strict=True)]
    else:
        pairs = zip(values, keys[::rows], strict=True)
        keyed = [insert.with_keys(each, key) for each, key in pairs]
    assert insert.table.rowid_column is not None
    column = f"{insert.table.name}.{insert.table.rowid_column.name}"
    return KeyedRows(insert.safe, keyed, keys, column)


def find_unkeyed_insert(statement: Statement, schema: Schema | None) -> UnkeyedInsert | None:
    """Return how an INSERT outside of a transaction can avoid reserved keys; None if it need not."""
    if schema is None or ROW_KEYS not in schema.tables:
        return None
    insert = unkeyed_insert(statement, schema)
    return None if insert is None or insert.table.autoincrement else insert


def prepare_insert(
    session: Session,
    insert: UnkeyedInsert,
    values: Sequence[object],
    options: CallOptions,
    schema: Schema | None,
) -> Flow[Prepared]:
    """Prepare an INSERT of one row, with SQL for a key that is greater than all reserved ones."""
    keyed = insert.with_keys(values, None)
    prepared = yield from prepare(session, insert.statement, keyed, options, schema)
    [number] = insert.numbers
    statement = with_key(prepared.statement, number, next_key(insert.table))
    prepared.statement = statement
    return prepared


@cached
def with_key(statement: Statement, number: int, key: str) -> Statement:
    """Return the statement with this SQL in place of the placeholder for a key."""
    template = key.replace("{", "{{").replace("}", "}}")
    return parse(apply_templates(statement.text, statement.placeholders, {number: template}))
