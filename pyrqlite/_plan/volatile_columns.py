"""Find the data that a clock, a random call or a counter in a transaction's triggers can reach.

A transaction must know whether a result has shown such a value (`pinned_values.py`). If the value
cannot be pinned, the commit also does not recheck reads of the tables that it reaches.

An expression is *volatile* if it makes such a call or reads volatile data. Whatever a volatile
expression decides is volatile too:

    the expression is in              it decides
    SET, VALUES or a DEFAULT          that column
    any other part of a write         the write's changes, with their triggers and cascades
    a trigger's WHEN clause           the same, for each write in the trigger
    the condition for RAISE(IGNORE)   the same, for the changes that it may skip

Values are followed by column, so that an `updated_at` column does not affect every table that is
computed from its neighbours. Conditions are not evaluated.
"""

from collections.abc import Iterable, Iterator

from pyrqlite._plan.binding.cascades import (
    TableChange,
    changes_of,
    consequences,
    fired_by,
    side_effects,
)
from pyrqlite._plan.binding.column_values import (
    inserted_columns,
    is_of_trigger_row,
    names_in,
    reads_unnamed_columns,
)
from pyrqlite._plan.binding.used_tables import (
    hides_reads,
    reach,
    relations_in,
    used_tables,
    views_in,
)
from pyrqlite._plan.conflicts.conflict_ranges import WRITES_ALL
from pyrqlite._plan.conflicts.read_set_completeness import VOLATILE
from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._plan.determinism.freezing.defaults import omitted_defaults, replaces_null
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.pragmas.pragma_table import shows_connection
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Table
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._sql.volatile_functions import source_of_call, stored_times

# Folded (table, column) pairs. The column is None if even the table's set of rows is volatile.
type VolatileColumns = frozenset[tuple[str, str | None]]


def volatile_after(
    statement: Statement, schema: Schema | None, earlier: VolatileColumns
) -> VolatileColumns:
    """Return the volatile columns after a statement that may use a volatile value.

    `earlier` holds the columns that were already volatile. If the statement's tables are unknown,
    the result includes the table WRITES_ALL.
    """
    match statement.tree:
        case tree.AlterTable(name=name, action=action, new=new):
            if all(table != name.folded for table, _ in earlier):
                return earlier
            if action == "RENAME TO" and isinstance(new, tree.Name):
                return earlier | {(new.folded, None)}
            return earlier | {(name.folded, None)}

        case tree.CreateTableAs(name=name, query=query):
            if schema is None or _Propagation(schema, earlier).volatile_reads(query):
                return earlier | {(name.folded, None)}

        case _ if statement.is_dml:
            if schema is None:
                return earlier | {(WRITES_ALL, None)}
            columns: VolatileColumns = schema.keep(_after_write, statement, schema, earlier)
            return columns
    return earlier


def has_volatile_returning(
    statement: Statement, schema: Schema | None, earlier: VolatileColumns
) -> bool:
    """Return whether a write that may use a volatile value can return different rows each time."""
    write = statement.tree
    if schema is None or not isinstance(write, tree.Write):
        return True

    columns = volatile_after(statement, schema, earlier)
    if any(table in (WRITES_ALL, write.target.name.folded) for table, _ in columns):
        return True
    return bool(_Propagation(schema, columns).volatile_reads(write))


def reaches(columns: VolatileColumns, rw_sets: ReadWriteSets) -> bool:
    """Return whether a statement may use a table that has one of these columns."""
    if not rw_sets.has_known_tables:
        return bool(columns)
    return any(table == WRITES_ALL or table in rw_sets.tables for table, _ in columns)


def may_read(statement: Statement, schema: Schema | None, columns: VolatileColumns) -> bool:
    """Return whether a statement, apart from its triggers, may read volatile data."""
    used = used_tables(statement, schema) if schema else None
    if schema is None or used is None or not used.own_columns.isdisjoint(columns):
        return True

    whole_tables = {table for table, column in columns if column is None}
    if WRITES_ALL in whole_tables or any(table in whole_tables for table, _ in used.own_columns):
        return True

    definitions = [view.definition for view in views_in([statement.tree], schema)]
    if any(hides_reads(node) for node in (statement.tree, *definitions)):
        return True

    # A virtual table, such as a full-text index, can read columns that the query does not name.
    tables = [schema.table(name) for name, _ in used.own_columns]
    return any(table is not None and table.kind == "virtual" for table in tables)


def decides_outcome(statement: Statement, schema: Schema | None, columns: VolatileColumns) -> bool:
    """Return whether a write's row count, or a RAISE in its triggers, may be volatile.

    `columns` is the result of `volatile_after` for this write.
    """
    if schema is None:
        return True
    result: bool = schema.keep(_decides_outcome, statement, schema, columns)
    return result


def _decides_outcome(statement: Statement, schema: Schema, columns: VolatileColumns) -> bool:
    write = statement.tree
    if not isinstance(write, tree.Write) or (WRITES_ALL, None) in columns:
        return True
    if (write.target.name.folded, None) in columns:
        return True

    propagation = _Propagation(schema, columns)
    names = {column or table for table, column in columns}
    for trigger in reach(statement, schema).triggers:
        definition = trigger.definition
        if not isinstance(definition, tree.CreateTrigger):
            return True

        for step in definition.body:
            if step.has(tree.Raise):
                parts = [step, definition.when] if definition.when else [step]
                if any(_volatile_calls(part) or propagation.volatile_reads(part) for part in parts):
                    return True
                if not names.isdisjoint(names_in(definition)):
                    return True
    return False


def _after_write(statement: Statement, schema: Schema, earlier: VolatileColumns) -> VolatileColumns:
    used = used_tables(statement, schema)
    if used is None:
        return earlier | {(WRITES_ALL, None)}

    write = statement.tree
    definitions = list(used.reach.definitions)
    for name in used.written:
        if written := schema.table(name):
            definitions.append(written.definition)

    is_parsed = not any(isinstance(definition, tree.Unknown) for definition in definitions)
    if not (is_parsed and isinstance(write, tree.Write)):
        return earlier | {(table, None) for table in used.written}

    # Repeat until nothing is added, because one trigger may read what another has stored.
    propagation = _Propagation(schema, earlier)
    while True:
        count = len(propagation.columns)
        propagation.follow_statement(write)
        if len(propagation.columns) == count:
            return frozenset(propagation.columns)


class _Propagation:
    """A set of volatile columns, which grows as writes are followed through the schema."""

    def __init__(self, schema: Schema, earlier: VolatileColumns) -> None:
        self._schema = schema
        self.columns = set(earlier)

    def follow_statement(self, write: tree.Write) -> None:
        """Add what a statement, its triggers and its cascades make volatile in one pass."""
        # The statement's own calls and DEFAULTs are frozen, so only its reads matter.
        inputs = self.volatile_reads(write)
        if write.returning is not None:
            inputs -= set(write.returning.walk(tree.AstNode))
        self._follow_write(write, inputs, write.resolution)

        for change in consequences(self._schema, changes_of(write)):
            if (change.table, None) in self.columns:
                self._add_changes([change])
            for trigger in fired_by(self._schema, change):
                if isinstance(trigger.definition, tree.CreateTrigger):
                    self._follow_trigger(trigger.definition, change)

    def _follow_trigger(self, trigger: tree.CreateTrigger, cause: TableChange) -> None:
        conditions: set[tree.AstNode] = set()
        if trigger.when is not None:
            conditions = self._volatile_inputs(trigger.when, cause.table)

        for step in trigger.body:
            inputs = conditions | self._volatile_inputs(step, cause.table)
            if inputs and any(call.resolution == "IGNORE" for call in step.walk(tree.Raise)):
                if trigger.timing == "AFTER":  # too late to skip the row itself
                    self._add_changes(side_effects(self._schema, cause))
                else:
                    self._add_changes([cause])

            if isinstance(step, tree.Write):
                resolution = cause.resolution or step.resolution
                self._follow_write(step, inputs, resolution)
                self._follow_defaults(step, resolution)

    def _follow_write(self, write: tree.Write, inputs: set[tree.AstNode], resolution: str) -> None:
        """Add what the volatile nodes in `inputs` decide about a write."""
        name = write.target.name.folded
        if self._may_resolve_volatile_collision(write, resolution):
            self.columns.add((name, None))
        if not inputs:
            return

        stored: set[tree.AstNode] = set()
        for column, value in _stored_values(write, self._schema.table(name)):
            if found := inputs.intersection(value.walk(tree.AstNode)):
                self._add_column(name, column, resolution)
                stored |= found

        if inputs - stored:
            self._add_changes(changes_of(write, resolution))

    def _may_resolve_volatile_collision(self, write: tree.Write, resolution: str) -> bool:
        """Return whether a volatile unique value may make a write replace or update another row."""
        name = write.target.name.folded
        table = self._schema.table(name)
        if table is None or not (resolution in ("IGNORE", "REPLACE") or write.has(tree.Upsert)):
            return False
        return any((name, column) in self.columns for column in table.unique_columns)

    def _follow_defaults(self, write: tree.Write, resolution: str) -> None:
        name = write.target.name.folded
        table = self._schema.table(name)
        if table is None or not isinstance(write, tree.Insert):
            return

        omitted = omitted_defaults(write, table)
        for column in table.columns:
            if column in omitted or replaces_null(table, column, resolution):
                self._add_column(name, fold(column.name), resolution)

    def _add_changes(self, changes: Iterable[TableChange]) -> None:
        """Add the effects of changes that may apply to different rows each time."""
        for change in consequences(self._schema, changes):
            if change.columns is None:
                self.columns.add((change.table, None))
            else:
                for column in change.columns:
                    self._add_column(change.table, column, change.resolution)

    def _add_column(self, name: str, column: str, resolution: str) -> None:
        table = self._schema.table(name)
        if table is None or _may_decide_rows(self._schema, table, column, resolution):
            self.columns.add((name, None))
            return

        self.columns.add((name, column))
        self.columns.update((name, fold(other.name)) for other in table.columns if other.generated)

    def _volatile_inputs(self, node: tree.AstNode, trigger_table: str) -> set[tree.AstNode]:
        """Return the volatile calls and reads in a part of a trigger."""
        return _volatile_calls(node) | self.volatile_reads(node, trigger_table)

    def volatile_reads(self, node: tree.AstNode, trigger_table: str = "") -> set[tree.AstNode]:
        """Return the references in `node` to volatile columns, tables and views."""
        reads = set(self._table_reads(node, trigger_table))

        relations: list[tree.AstNode] = list(node.walk(tree.TableRef))
        if isinstance(node, tree.Update | tree.Delete):
            relations.append(node.target)
        for relation in relations:
            for view in views_in([relation], self._schema):
                is_volatile = view.sources & VOLATILE or stored_times(view.definition)
                if is_volatile or any(self._table_reads(view.definition)):
                    reads.add(relation)
        return reads

    def _table_reads(self, node: tree.AstNode, trigger_table: str = "") -> Iterator[tree.AstNode]:
        tables = relations_in(node)
        for reference in node.walk(tree.Reference):
            owners = tables
            if trigger_table and is_of_trigger_row(reference):
                owners = {trigger_table}
            if any((owner, reference.name.folded) in self.columns for owner in owners):
                yield reference

        has_using = any(source.using for source in node.walk(tree.Source))
        reads_all = has_using or reads_unnamed_columns(node)
        for relation in node.walk(tree.TableRef):
            name = relation.name.folded
            sources = _underlying_tables(name, self._schema)
            if reads_all:
                sources |= {name}

            has_volatile_source = any(table in sources for table, _ in self.columns)
            if has_volatile_source or (name, None) in self.columns or shows_connection(name):
                yield relation


def _volatile_calls(node: tree.AstNode) -> set[tree.AstNode]:
    calls: set[tree.AstNode] = {call for call, _ in stored_times(node)}
    return calls | {
        call for call in node.walk(tree.FunctionCall) if source_of_call(call) & VOLATILE
    }


def _stored_values(write: tree.Write, table: Table | None) -> Iterator[tuple[str, tree.Expression]]:
    """Yield (column, expression) for each value in a write's SET and VALUES clauses."""
    for assignment in write.walk(tree.Assignment):
        for name in assignment.columns:
            yield name.folded, assignment.value

    if isinstance(write, tree.Insert) and table is not None:
        names = inserted_columns(write, table)
        for row in write.rows:
            yield from zip(names, row.items, strict=False)


def _may_decide_rows(schema: Schema, table: Table, column: str, resolution: str) -> bool:
    """Return whether a column's value may decide which rows are skipped, replaced or cascaded to."""
    if table.kind != "table" or table.resolves_conflicts or resolution == "IGNORE":
        return True
    if column in ROWID_NAMES or any(column == fold(key.name) for key in table.primary_key):
        return True
    if any(column in key.columns for key in table.foreign_keys):
        return True
    if column not in table.unique_columns:
        return False

    name = fold(table.name)
    keys = (key for child in schema.children_of(name) for key in schema.tables[child].foreign_keys)
    return resolution == "REPLACE" or any(column in key.parent_columns for key in keys)


def _underlying_tables(name: str, schema: Schema) -> frozenset[str]:
    """Return the tables whose data a virtual table, a shadow table or sqlite_sequence shows."""
    table = schema.table(name)
    if name != "sqlite_sequence" and (table is None or table.kind == "table"):
        return frozenset()

    used = used_tables(parse(f"SELECT * FROM {quote_name(name)}"), schema)
    if used is None:
        return frozenset(schema.tables)
    return used.read
