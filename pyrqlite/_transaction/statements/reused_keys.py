"""Keep an Alembic revision from giving a deleted row's children to an unrelated new row.

A revision runs with foreign keys off, and its commit looks for orphans. But SQLite generates the
largest key plus one, which may be the key of a deleted row. The orphans would then have a parent
again, and pass that check. This module records them as an `Adoption`, which makes the commit fail
unless the revision has deleted or moved them by then.

| step                               | when                                | cost             |
|------------------------------------|-------------------------------------|------------------|
| note the tables that may lose keys | after each write                    | none             |
| find orphans above the largest key | before such a table generates a key | ordinary queries |
| read the new rows with those keys  | afterwards, if there are orphans    | one dry run      |
| compare them with the deleted rows | if there are such rows              | one dry run      |

The client makes the comparison. As part of the commit, it could have a different result on each
node, because columns such as timestamps can differ between nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Set
from functools import partial
from typing import Any, NamedTuple

from pyrqlite._database.prepare import Rows
from pyrqlite._database.state.session import CallOptions, CursorResult
from pyrqlite._plan.binding.cascades import (
    TableChange,
    changes_of,
    consequences,
    fired_by,
    may_remove,
    own_changes,
    writes_of,
)
from pyrqlite._plan.binding.statement_shape import dropped_table
from pyrqlite._plan.conflicts.read_write_sets import ONLY_SCHEMA
from pyrqlite._plan.plan import WritePlan
from pyrqlite._protocol.endpoints import FOREIGN_KEYS_OFF
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transaction.log.adoptions import Adoption
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow

# Runs a statement in the transaction, once per parameter set.
Run = Callable[[Transaction, Statement, Rows, CallOptions], Flow[CursorResult]]
# Runs a query in the transaction, and returns the values of its only column, apart from NULL.
_Select = Callable[..., Flow[list[Any]]]
# A row's values by folded column name.
_Row = dict[str, Any]


class _KeysAtRisk(NamedTuple):
    """Keys that have children, and that a write may generate for new rows."""

    parent: Table
    column: str  # the folded name of the INTEGER PRIMARY KEY
    candidates: list[Adoption]
    # The number of buffered writes after which the old rows still had these keys.
    intact_writes: int


def guard_reused_keys(
    transaction: Transaction,
    statement: Statement,
    schema: Schema | None,
    rows: Rows,
    options: CallOptions,
    run: Run,
) -> Flow[CursorResult]:
    """Run a revision's write, and update the log's record of rows that inherit children."""
    select = partial(_select, transaction, run, options)
    log = transaction.log
    earlier_writes = len(log.writes)
    at_risk: list[_KeysAtRisk] = []
    if schema is not None and log.schema.has_fk_flag:
        at_risk = yield from _find_keys_at_risk(transaction, statement, schema, rows, select)

    cursor_result = yield from run(transaction, statement, rows, options)
    log = transaction.log  # restarting the first statement replaces the log
    if not (log.checks_foreign_keys and FOREIGN_KEYS_OFF in log.pragmas):
        return cursor_result

    log.note_removed_keys(_tables_losing_keys(statement, schema), earlier_writes)
    if log.adoptions:
        yield from _follow_adoptions(transaction, statement, select)
    for parent_keys in at_risk:
        found = yield from _find_adoptions(transaction, parent_keys)
        log.set_adoptions([*log.adoptions, *found])
    return cursor_result


def _select(
    transaction: Transaction, run: Run, options: CallOptions, sql: str, *values: int
) -> Flow[list[Any]]:
    at_leader = CallOptions(timeout=options.timeout).at_leader("weak")
    selected = yield from run(transaction, parse(sql), [values], at_leader)
    return [value for (value,) in selected.rows if value is not None]


def _references_above(select: _Select, child: str, column: str, key: int) -> Flow[frozenset[int]]:
    """Return the values of a reference column that are larger than `key`."""
    child = quote_name(child)
    column = quote_name(column)

    # Even in a large table, the sandbox can find a maximum. It cannot search a range.
    found = yield from select(f"SELECT max({column}) FROM {child}")
    if all(isinstance(value, int) and value <= key for value in found):
        return frozenset()

    # A foreign key also matches a number that is stored as text.
    found = yield from select(
        f"SELECT DISTINCT CAST({column} AS INTEGER) FROM {child}"
        f" WHERE {column} > CAST(? AS INTEGER)",
        key,
    )
    return frozenset(found)


def _follow_adoptions(
    transaction: Transaction, statement: Statement, select: _Select
) -> Flow[None]:
    """Update the recorded adoptions after a write."""
    log = transaction.log
    schema = log.schema.base
    if schema is None or log.changes_schema:
        schema = yield from transaction.own_schema()

    changes = consequences(schema, own_changes(statement, schema)) if statement.is_dml else []
    deleted_from = {change.table for change in changes if change.event == "DELETE"}

    remaining: list[Adoption] = []
    for adoption in log.adoptions:
        _, child, column, keys = adoption
        if child in deleted_from:
            keys &= yield from _references_above(select, child, column, min(keys) - 1)
        if keys:
            remaining += adoption._replace(keys=keys).after(statement.tree, schema)
    log.set_adoptions(remaining)


def _tables_losing_keys(statement: Statement, schema: Schema | None) -> Iterator[str]:
    """Yield the names of the tables in which a write may delete rows or change their keys."""
    dropped = dropped_table(statement)
    if dropped is not None:
        yield dropped

    match statement.tree:
        case tree.AlterTable(name, "RENAME TO", new=tree.Name() as new_name):
            yield name.folded
            yield new_name.folded

    if schema is not None:
        changes = consequences(schema, own_changes(statement, schema))
        yield from (change.table for change in changes if _removes_keys(change, schema))


def _tables_freeing_keys(statement: Statement, schema: Schema) -> set[str]:
    """Return the tables in which a write may free a key before it generates one.

    Only DELETE and UPDATE count, including those in triggers. REPLACE generates its key first.
    """
    steps: list[tree.AstNode] = [statement.tree]
    for trigger in fired_by(schema, *consequences(schema, own_changes(statement, schema))):
        steps += writes_of(trigger)

    changes: list[TableChange] = []
    for step in steps:
        if isinstance(step, tree.Delete | tree.Update):
            changes += changes_of(step)
    return {change.table for change in changes if _removes_keys(change, schema)}


def _removes_keys(change: TableChange, schema: Schema) -> bool:
    """Return whether a change may remove a value of an INTEGER PRIMARY KEY."""
    table = schema.tables.get(change.table)
    if table is None or table.rowid_column is None:
        return False
    return may_remove(table, [fold(table.rowid_column.name)], change)


def _find_keys_at_risk(
    transaction: Transaction,
    statement: Statement,
    schema: Schema,
    rows: Rows,
    select: _Select,
) -> Flow[list[_KeysAtRisk]]:
    """Return the keys of removed rows that still have children, if the write may reuse them."""
    log = transaction.log
    generating = WritePlan.of(statement, schema).key_changes.unkeyed(rows)
    if not generating:
        return []

    # With triggers, one statement can both free a key and reuse it.
    freeing = _tables_freeing_keys(statement, schema)
    suspects = generating & (freeing | log.removed_keys.keys())
    if suspects and log.changes_schema:
        schema = yield from transaction.own_schema()  # a plan's schema may lack new children

    at_risk = []
    for name in sorted(suspects):
        parent = schema.tables[name]
        if parent.rowid_column is None:
            continue
        column = fold(parent.rowid_column.name)
        references = list(_references_to(schema, name, column))
        if not references:
            continue

        largest = 0
        if name not in freeing:
            found = yield from select(f"SELECT max({quote_name(column)}) FROM {quote_name(name)}")
            largest = max(found, default=0)

        candidates = []
        for child, reference in references:
            keys = yield from _references_above(select, child, reference, largest)
            if keys:
                candidates.append(Adoption(name, child, reference, keys))

        if candidates:
            intact_writes = log.removed_keys.get(name, len(log.writes))
            at_risk.append(_KeysAtRisk(parent, column, candidates, intact_writes))
        else:
            log.forget_removed_keys(name)

    return at_risk


def _references_to(schema: Schema, parent: str, column: str) -> Iterator[tuple[str, str]]:
    """Yield the table and column of each reference to an INTEGER PRIMARY KEY."""
    for child in schema.children_of(parent):
        for key in schema.tables[child].foreign_keys:
            if key.parent != parent:
                continue
            parent_columns = key.parent_columns or (column,)
            if column in parent_columns:
                yield child, key.columns[parent_columns.index(column)]


def _find_adoptions(transaction: Transaction, at_risk: _KeysAtRisk) -> Flow[list[Adoption]]:
    """Return the children whose key now belongs to another row than it used to."""
    keys = {key for candidate in at_risk.candidates for key in candidate.keys}
    parent = at_risk.parent
    query = (
        f"SELECT * FROM {quote_name(parent.name)} WHERE {quote_name(at_risk.column)}"
        f" BETWEEN {min(keys)} AND {max(keys)}"
    )
    transaction.dry_runs.set_cause(
        f"INSERT INTO {parent.name}", "it may reuse the key of a deleted row", ONLY_SCHEMA
    )

    after = yield from transaction.run_after_writes([query])
    new_rows = _rows_by_key(after.results[0].check(), at_risk.column, keys)
    if not new_rows:
        return []

    # If the table had another name then, the query fails and finds no rows.
    intact = transaction.log.writes[: at_risk.intact_writes]
    before = yield from transaction.run_after_writes([query], intact)
    old_rows = _rows_by_key(before.results[0], at_risk.column, keys)

    taken = {
        key
        for key, new_row in new_rows.items()
        if key not in old_rows or not _is_same_row(parent, old_rows[key], new_row)
    }
    return [
        candidate._replace(keys=candidate.keys & taken)
        for candidate in at_risk.candidates
        if candidate.keys & taken
    ]


def _rows_by_key(result: WireResult, column: str, keys: Set[int]) -> dict[int, _Row]:
    names = [fold(name) for name in result.columns or ()]
    rows = [dict(zip(names, values, strict=True)) for values in result.values]
    return {row[column]: row for row in rows if row.get(column) in keys}


def _is_same_row(table: Table, old: _Row, new: _Row) -> bool:
    """Return whether a row has been put back: it has its old values, at least in a unique key."""

    def has_old_values(columns: Sequence[str]) -> bool:
        return all(name in new and new[name] == old[name] for name in columns)

    for index in table.unique_indexes:
        columns = [fold(name or "") for name in index.columns]
        is_identifying = not index.partial and all(old.get(name) is not None for name in columns)
        if is_identifying and has_old_values(columns):
            return True

    return has_old_values(list(old))
