"""Leave the earlier batches of an import out of the next batch's dry run.

This applies to three kinds of `executemany`, which read nothing but their own rows:

    kind        statement                             earlier such batches affect it if they
    append      a plain INSERT                        take its unique keys, or add its parent rows
    upsert      an INSERT with one DO UPDATE, which   use its unique keys, or add its parent rows
                  assigns to no unique column
    overwrite   an UPDATE by key that assigns given   add its parent rows
                  values, to no unique column

Batches on the same table must also have the same SQL. The client finds duplicates between INSERTs
in an empty copy of the table, which has the same collations and affinities. If there is one, the
dry run includes every batch, so that the server computes the result.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import batched

from pyrqlite._plan.binding.column_values import (
    NULL,
    Cells,
    assigned_cells,
    assigned_names,
    has_subquery,
    inserted_rows,
)
from pyrqlite._plan.binding.schema_copy import SchemaCopy, empty_copy
from pyrqlite._plan.sandboxing.sandbox_plan import ResultScope, SandboxPlan
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Table
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite._transport.sans_io import Flow, Sleep

_ROWS_BEFORE_YIELD = 1000
# Makes an upsert fail on a duplicate, as a plain INSERT does.
_FORBID_UPDATES = "CREATE TRIGGER no_updates BEFORE UPDATE ON {} BEGIN SELECT RAISE(ABORT, ''); END"


class IndependentBatches:
    """The rows of a transaction's INSERTs. Extra rows, as after ROLLBACK TO, only cost time."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._copies: dict[str, SchemaCopy] = {}  # by the table's DDL
        self._copied: set[Write] = set()
        self._tables: dict[Write, Table | None] = {}

    def needed_by(self, write: Write, writes: Sequence[Write]) -> Flow[Sequence[Write] | None]:
        """Return the leading `writes` that can affect `write`, or None if all of them can."""
        table = self._table_of(write)
        if table is None:
            return None

        statement = write.plan.statement
        parents = {key.parent for key in table.foreign_keys if not key.is_deferred}
        batches = [write]
        needed = len(writes)
        for earlier in reversed(writes):
            other = self._table_of(earlier)
            if other is None or fold(other.name) in parents:
                break
            if other.name == table.name:
                if earlier.plan.statement.text != statement.text:
                    break
                batches.append(earlier)
            needed -= 1
        if needed == len(writes):
            return None

        has_keys = table.rowid_column is not None or bool(table.unique_indexes)
        if len(batches) > 1 and has_keys and isinstance(statement.tree, tree.Insert):
            for batch in reversed(batches):
                if batch not in self._copied and not (yield from self._copy(batch, table)):
                    self._copies.clear()
                    self._copied.clear()
                    return None

        return writes[:needed]

    def _table_of(self, write: Write) -> Table | None:
        if write not in self._tables:
            self._tables[write] = _table_of_batch(write)
        return self._tables[write]

    def _copy(self, write: Write, table: Table) -> Flow[bool]:
        """Insert a batch into the table's copy, and return whether it is sure to have new keys."""
        import apsw

        assert write.bound_plan is not None
        parameter_sets = write.bound_plan.parameter_sets
        if _may_mix_keys(write, table):
            return False

        indexes = [index.sql for index in table.unique_indexes]
        ddl = "\n;".join([table.sql, *indexes, _FORBID_UPDATES.format(quote_name(table.name))])
        try:
            if ddl not in self._copies:
                self._copies[ddl] = empty_copy(self._encoding, cached_statements=1, is_in_file=True)
                self._copies[ddl].connection.execute(f"PRAGMA foreign_keys = 0; BEGIN; {ddl}")

            sqlite = self._copies[ddl].connection
            for part in batched(parameter_sets, _ROWS_BEFORE_YIELD):
                yield Sleep(0)
                sqlite.executemany(write.bound_plan.plan.text, part)
        except apsw.Error:
            return False

        self._copied.add(write)
        return True


def _table_of_batch(write: Write) -> Table | None:
    """Return the table of an append, upsert or overwrite, or None for any other write."""
    if write.bound_plan is None or len(write.bound_plan.parameter_sets) == 1:
        return None

    plan = write.bound_plan.plan
    statement = write.plan.statement
    if plan.target is None or len(plan.written) > 1 or statement.has_returning:
        return None

    table = plan.target.table
    match statement.tree:
        case tree.Insert() as insert if _is_append(insert, plan, table):
            return table
        case tree.Insert() as insert if _is_upsert(insert, plan, table):
            return table
        case tree.Update() as update if _is_overwrite(update, plan, table):
            return table
    return None


def _is_append(insert: tree.Insert, plan: SandboxPlan, table: Table) -> bool:
    if not plan.only_inserts or plan.shows is not ResultScope.NOTHING:
        return False
    if inserted_rows(insert, table) is None:
        return False

    # Its triggers may only add the new row to full-text indexes.
    for trigger in table.triggers:
        if trigger.fires_on("INSERT"):
            reads = has_subquery(trigger.definition) or trigger.definition.has(tree.Select)
            if reads or fold(table.name) in trigger.writes:
                return False
    return True


def _is_upsert(insert: tree.Insert, plan: SandboxPlan, table: Table) -> bool:
    if len(insert.upserts) != 1 or not plan.is_direct or has_subquery(insert):
        return False
    if _proposed_rows(insert, table) is None:
        return False

    # Without a conflict target, two batches could reach one row through different unique keys.
    [upsert] = insert.upserts
    if not upsert.index or not upsert.assignments or upsert.where:
        return False

    assigned = assigned_names(insert)
    return table.unique_columns.isdisjoint(assigned) and not any(map(table.is_rowid, assigned))


def _proposed_rows(insert: tree.Insert, table: Table) -> Sequence[Cells] | None:
    """Return the rows that an INSERT or upsert would store if there were no conflict."""
    return inserted_rows(replace(insert, upserts=[]), table)


def _is_overwrite(update: tree.Update, plan: SandboxPlan, table: Table) -> bool:
    if not plan.is_direct or plan.shows is not ResultScope.EXISTENCE or has_subquery(update):
        return False

    # A condition on an assigned column, such as a version number, sees the earlier batches.
    cells = assigned_cells(update, table)
    if (
        cells is None
        or plan.changed is None
        or plan.changed.columns not in plan.changed.layout.keys
    ):
        return False
    return None not in cells.values() and table.unique_columns.isdisjoint(cells)


def _may_mix_keys(write: Write, table: Table) -> bool:
    """Return whether given rowids may meet generated ones, which differ in the copy."""
    insert = write.plan.statement.tree
    assert isinstance(insert, tree.Insert)
    assert write.bound_plan is not None
    if table.rowid_column is None:
        return False

    cells = _proposed_rows(insert, table)
    if cells is None or len(cells) > 1:
        return True

    key = cells[0][fold(table.rowid_column.name)]
    if key == NULL:
        return False
    return key is None or None in map(key.value, write.bound_plan.parameter_sets)
