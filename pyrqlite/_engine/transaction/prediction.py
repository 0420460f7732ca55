"""Predict the result of a write, so that it needs no dry run.

Only success is predicted. If that is not certain, the write goes into a dry run, so that an error is SQLite's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Any, NamedTuple, TypeVar

from pyrqlite._plan.clauses import (
    Cells,
    Operand,
    assigned_cells,
    column_of,
    equalities,
    equality_of,
    has_subquery,
    inserted_rows,
    names_in,
    uses_implicit_rowid,
)
from pyrqlite._plan.regions import EVERYTHING
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Column, Index, Schema, Table, written_table
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.types import Value

# A row of a unique index: the table, the index, and the values, folded so that they are equal in any collation.
UniqueRow = tuple[str, str, tuple[Value, ...]]


_MOST_SEEN = 1000


class Effect(NamedTuple):
    """The effect of a write on a table (folded): new keys, new rows of unique indexes, and deleted keys.

    `deleted` is None if they are unknown. If it is not `complete`, only the new keys are known.
    """

    table: str
    keys: Sequence[int] = ()
    unique: Sequence[UniqueRow] = ()
    deleted: Sequence[int] | None = ()
    complete: bool = True


@dataclass
class OwnRows:
    """The rows that a transaction has written, and the `keys` of those that it has read.

    `unknown` are the tables with a write whose effect is not known; `unknown_keys` those that may have new keys
    that are not known; `reduced` those from which any row may have been deleted.
    """

    keys: set[tuple[str, int]] = field(default_factory=set)
    deleted: set[tuple[str, int]] = field(default_factory=set)
    unique: set[UniqueRow] = field(default_factory=set)
    largest: dict[str, int] = field(default_factory=dict)
    unknown: set[str] = field(default_factory=set)
    unknown_keys: set[str] = field(default_factory=set)
    reduced: set[str] = field(default_factory=set)

    def add(self, written: frozenset[str], effect: Effect | None) -> None:
        """Note a write to these tables."""
        others = written if effect is None else written - {effect.table}
        self.unknown |= others
        self.unknown_keys |= others
        if effect is None:
            return
        table = effect.table
        if not effect.complete:
            self.unknown.add(table)
        for key in effect.keys:
            self.keys.add((table, key))
            self.deleted.discard((table, key))
        if effect.deleted is None:
            self.reduced.add(table)
        for key in effect.deleted or ():
            self.keys.discard((table, key))
            self.deleted.add((table, key))
        self.unique.update(effect.unique)
        self.largest[table] = max([self.largest.get(table, 0), *effect.keys])

    def note_rows(
        self,
        statement: Statement,
        values: Sequence[Value],
        schema: Schema,
        rows: Sequence[Sequence[Any]],
    ) -> None:
        """Note the keys of the rows that a query has found: an UPDATE by one of them finds its row."""
        found = _kept(_key_in, statement, schema)
        if found is not None and rows:
            table, key = found
            for row in rows[:_MOST_SEEN]:
                value = row[key] if isinstance(key, int) else key.value(values)
                if type(value) is int:
                    self.keys.add((table, value))


class Prediction(NamedTuple):
    """A write of `rows` rows that will succeed; `returned` are the rows of its RETURNING.

    With a `query`, it succeeds if that returns 0 in the second column; the first one is the number of rows.
    """

    rows: int
    query: Item | None
    effect: Effect | None
    returned: Sequence[tuple[int, ...]] | None = None


def predict(
    statement: Statement,
    values: Sequence[Value],
    schema: Schema,
    own: OwnRows,
    *,
    is_reserved: bool,
    is_changed: bool,
) -> Prediction | None:
    """Predict the result of a write; None if it is not certain.

    `is_reserved` says that the keys of new rows are reserved; `is_changed` that the transaction's own writes may
    have changed which rows the statement finds.
    """
    target = _kept(_target, statement, schema)
    if target is None or target.name in own.unknown or EVERYTHING in own.unknown:
        return None
    work = _Predictor(statement, values, schema, target, own)
    try:
        return work.insert(is_reserved) if statement.verb == "INSERT" else work.change(is_changed)
    except _UncertainError:
        return None


class _Target(NamedTuple):
    """What a write changes, whatever its values are."""

    table: Table
    name: str  # folded
    rows: Sequence[Cells]  # of an INSERT; one with the new values of an UPDATE
    where: tree.Expression | None = None
    keys: Sequence[Operand] = ()  # if `where` asks for nothing else
    returned: int = 0  # the columns of RETURNING, each of which is the key


def _target(statement: Statement, schema: Schema) -> _Target | None:
    """Return what a write changes; None if it cannot be predicted for any values."""
    table = written_table(statement, schema)
    if (
        table is None
        or table.kind != "table"
        or table.strict
        or table.without_rowid
        or any(column.generated for column in table.columns)
        or table.resolves_conflicts
        or any(trigger.fires_on(statement.verb) for trigger in table.triggers)
        or (statement.verb != "DELETE" and any(each.can_refuse_values for each in table.indexes))
    ):
        return None
    if isinstance(table.definition, tree.Unknown) or has_subquery(statement.tree):
        return None
    if any(isinstance(trigger.definition, tree.Unknown) for trigger in table.triggers):
        return None
    match write := statement.tree:
        case tree.Insert():
            return _insert_target(write, table)
        case (
            tree.Update(from_=None, returning=None, limit=None)
            | tree.Delete(returning=None, limit=None)
        ):
            return _change_target(write, table)
    return None


def _insert_target(insert: tree.Insert, table: Table) -> _Target | None:
    name, rows = fold(table.name), inserted_rows(insert, table)
    returned = [] if insert.returning is None else insert.returning.columns
    if rows is None or table.checks or not all(_is_key(each, table, name) for each in returned):
        return None
    return _Target(table, name, rows, returned=len(returned))


def _change_target(write: tree.Update | tree.Delete, table: Table) -> _Target | None:
    name, key = fold(table.name), table.rowid_column
    changes = assigned_cells(write, table) if isinstance(write, tree.Update) else {}
    if changes is None or write.target.alias or write.target.hint:
        return None
    if key is not None and fold(key.name) in changes:
        return None
    if any(names_in(check) & changes.keys() for check in table.checks):
        return None
    found = None if write.where is None else equality_of(write.where, table, name)
    keys = found.operands if found is not None and found.column is key else ()
    return _Target(table, name, [changes], write.where, keys)


def predict_many(
    statement: Statement,
    rows: Sequence[Sequence[object]],
    schema: Schema,
    own: OwnRows,
    keys: Sequence[int],
) -> Effect | None:
    """Predict the effect of an INSERT of these rows, whose keys are reserved; None if it may fail."""
    # For each column a value that could make the write fail: any but NULL.
    values: Sequence[Any] = [
        next((row[index] for row in rows if row[index] is not None), None)
        for index in range(len(rows[0]))
    ]
    found = predict(statement, values, schema, own, is_reserved=True, is_changed=False)
    target = _kept(_target, statement, schema)
    if found is None or found.effect is None or found.effect.unique or target is None:
        return None
    for cells, column in product(target.rows, target.table.insertable):
        cell = cells.get(fold(column.name))
        if column.not_null and cell is not None and cell.number is not None:
            place = cell.number - 1
            if any(row[place] is None for row in rows):
                return None
    return Effect(target.name, keys)


def effect_of(
    statement: Statement, schema: Schema | None, keys: Sequence[int] | None
) -> Effect | None:
    """Return the effect of a write after its dry run: the new keys, if these are all."""
    table = written_table(statement, schema)
    if schema is None or table is None or keys is None:
        return None
    if table.triggers and fold(table.name) in schema.inserted_by_triggers:
        return None
    match write := statement.tree:
        case tree.Insert(query=None):
            has_all_keys = len(keys) >= max(len(write.rows), 1)
        case tree.Update():
            changes = assigned_cells(write, table)
            has_all_keys = changes is not None and not any(
                fold(key.name) in changes for key in table.primary_key
            )
        case _:
            has_all_keys = isinstance(write, tree.Delete)
    return Effect(fold(table.name), keys, complete=False) if has_all_keys else None


def is_certain(statement: Statement, schema: Schema | None, *, has_own_keys: bool) -> bool:
    """Return whether a write has the same result whenever it succeeds: DDL, or an INSERT of rows.

    If it `has_own_keys`, the driver has given the keys.
    """
    if statement.kind is not StatementKind.WRITE:
        return True
    insert = statement.tree
    if schema is None or not isinstance(insert, tree.Insert):
        return False
    table = _kept(_table_of_certain_rows, statement, schema)
    return table is not None and (has_own_keys or insert.has_update or table.rowid_column is None)


def _table_of_certain_rows(statement: Statement, schema: Schema) -> Table | None:
    """Return the table of an INSERT whose result is certain but for new keys; None for other statements."""
    insert, table = statement.tree, written_table(statement, schema)
    if not isinstance(insert, tree.Insert) or table is None:
        return None
    definitions = [table.definition, *(trigger.definition for trigger in table.triggers)]
    may_skip_rows = (
        insert.resolution in ("IGNORE", "FAIL")
        or any(each.where or not each.assignments for each in insert.upserts)
        or table.resolves_conflicts
        or any(trigger.ignores for trigger in table.triggers)
        or any(isinstance(each, tree.Unknown) for each in definitions)
    )
    shows_other_rows = insert.returning and (
        insert.upserts or has_subquery(insert) or uses_implicit_rowid(insert.returning, table)
    )
    return None if insert.query or may_skip_rows or shows_other_rows else table


def _key_in(statement: Statement, schema: Schema) -> tuple[str, int | Operand] | None:
    """Return the only table that a query reads, and where the keys of its rows are.

    That is the index of the key among its columns, or the value that the key has to equal.
    """
    match statement.tree:
        case tree.Query(None, [tree.Select(from_=tree.From([source])) as select]) if isinstance(
            source.relation, tree.Table
        ):
            name = source.relation.name
        case _:
            return None
    table, alias = schema.table(name.folded), (source.alias or name).folded
    if table is None or table.rowid_column is None:
        return None
    for place, column in enumerate(select.columns):
        if isinstance(column, tree.Star):
            break
        if _is_key(column, table, alias):
            return name.folded, place
    # An aggregate returns a row even if it has found none.
    if any(column.has(tree.Call) for column in select.columns):
        return None
    for equality in equalities(select.where, table, alias):
        if equality.column is table.rowid_column and len(equality.operands) == 1:
            return name.folded, equality.operands[0]
    return None


def _is_key(result: tree.ResultColumn | tree.Star, table: Table, alias: str) -> bool:
    """Return whether an entry of a list of results is the table's INTEGER PRIMARY KEY, by its own name."""
    match result:
        case tree.ResultColumn(tree.Reference(name=name) as value) if not table.is_rowid(name.text):
            key = column_of(value, table, alias)
            return key is not None and key is table.rowid_column
    return False


class _UncertainError(Exception):
    """The result cannot be predicted."""


class _Predictor:
    """The prediction of one write."""

    def __init__(
        self,
        statement: Statement,
        values: Sequence[Value],
        schema: Schema,
        target: _Target,
        own: OwnRows,
    ) -> None:
        self.statement, self.values = statement, values
        self.schema, self.own = schema, own
        self.table, self.name, self.rows, self.where, self.keys, self.returned = target
        self.quoted = quote_name(self.table.name)
        self.key = self.table.rowid_column
        # Conditions: if a row meets one, the write fails.
        self.obstacles: list[str] = []
        self.asked: list[Value] = []

    def insert(self, is_reserved: bool) -> Prediction:
        """Predict an INSERT ... VALUES."""
        rows = self.rows
        keys: list[int] = []
        unique: list[UniqueRow] = []
        for cells in rows:
            row = self._checked(cells)
            if self.key is not None:
                key = row[fold(self.key.name)]
                if type(key) is not int or (self.name, key) in self.own.keys:
                    raise _UncertainError
                keys.append(key)
                if not is_reserved:
                    self._ask(f"{quote_name(self.key.name)} = ?", [key])
            unique += self._unique(row)
        if len({*keys}) < len(keys) or len({*unique}) < len(unique):
            raise _UncertainError
        returned = [(key,) * self.returned for key in keys] if self.returned else None
        effect = Effect(self.name, keys, unique)
        return Prediction(len(rows), self._query(str(len(rows))), effect, returned)

    def change(self, is_changed: bool) -> Prediction:
        """Predict an UPDATE or DELETE."""
        if self.name in self.own.reduced:
            raise _UncertainError
        statement, where, keys = self.statement, self.where, self._only_keys()
        unique: list[UniqueRow] = []
        if statement.verb == "UPDATE":
            unique = self._changes(keys)
        elif self.schema.enforces_foreign_keys and self._is_referenced:
            raise _UncertainError
        is_delete = statement.verb == "DELETE"
        effect = Effect(self.name, unique=unique, deleted=keys if is_delete else ())
        own = {(self.name, key) for key in keys or ()}
        if own and own <= self.own.keys:
            return Prediction(len(own), self._query(str(len(own))), effect)
        if own and own <= self.own.deleted:
            return Prediction(0, None, effect)
        if is_changed and (not own or own & (self.own.keys | self.own.deleted)):
            raise _UncertainError
        condition, values = ("1", []) if where is None else self._condition(where)
        self.asked = [*values, *self.asked]
        count = f"(SELECT count(*) FROM {self.quoted} WHERE {condition})"
        return Prediction(-1, self._query(count, always=True), effect)

    # The query that the prediction depends on

    def _ask(self, obstacle: str, values: Sequence[Value]) -> None:
        self.obstacles.append(f"EXISTS (SELECT 1 FROM {self.quoted} WHERE {obstacle})")
        self.asked += values

    def _query(self, count: str, *, always: bool = False) -> Item | None:
        if not self.obstacles and not always:
            return None
        return item(f"SELECT {count}, {' OR '.join(self.obstacles) or '0'}", self.asked)

    def _condition(self, where: tree.Expression) -> tuple[str, list[Value]]:
        """Return the text of a condition with plain placeholders, and its values."""
        inside = [each for each in self.statement.placeholders.all if each.start >= where.start]
        edits = [Edit(each.start - where.start, each.stop - where.start, "?") for each in inside]
        values = [self.values[each.number - 1] for each in inside]
        return splice(self.statement.text_of(where), edits), values

    def _only_keys(self) -> list[int] | None:
        """Return the keys that the WHERE clause asks for; None if there is any other condition."""
        keys = [operand.value(self.values) for operand in self.keys]
        return [key for key in keys if type(key) is int] if {*map(type, keys)} == {int} else None

    # What may make a write fail

    def _changes(self, keys: Sequence[int] | None) -> list[UniqueRow]:
        """Check the values of an UPDATE, and return its new rows of unique indexes."""
        [changes] = self.rows
        known = self._checked(changes)
        if not self._unique_indexes(known):
            return []
        if keys is None or len(keys) != 1 or self._is_referenced or self.key is None:
            raise _UncertainError
        return [*self._unique(known, f" AND {quote_name(self.key.name)} <> {keys[0]}")]

    def _checked(self, cells: Cells) -> dict[str, Value]:
        """Return the values of a row, after checking that all are known and allowed."""
        row = {name: cell.value(self.values) for name, cell in cells.items() if cell}
        if len(row) < len(cells):
            raise _UncertainError
        self._check_references(row)
        self._check_nulls(row)
        return row

    def _check_nulls(self, row: Mapping[str, Value]) -> None:
        for name, value in row.items():
            column = self.table.column(name)
            if column is None or (value is None and column.not_null and column is not self.key):
                raise _UncertainError

    def _check_references(self, row: Mapping[str, Value]) -> None:
        """Check that no foreign key is set, unless SQLite checks it at the commit only."""
        if not self.schema.enforces_foreign_keys:
            return
        for key in self.table.foreign_keys:
            if not key.is_deferred and any(row.get(fold(name)) is not None for name in key.columns):
                raise _UncertainError

    def _unique_indexes(self, row: Mapping[str, Value]) -> list[Index]:
        """Return the unique indexes that depend on one of these columns."""
        table = self.table
        return [index for index in table.unique_indexes if table.depends_on(index) & row.keys()]

    @property
    def _is_referenced(self) -> bool:
        return any(
            key.parent == self.name
            for table in self.schema.tables.values()
            for key in table.foreign_keys
        )

    def _unique(self, row: Mapping[str, Value], others: str = "") -> Iterator[UniqueRow]:
        """Yield the new rows of unique indexes, and let the query check that they do not exist."""
        for index in self._unique_indexes(row):
            names = [name for name in index.columns if name is not None and fold(name) in row]
            if (
                index.partial
                or len(names) < len(index.columns)
                or not {*map(str.upper, index.collations)} <= {"BINARY", "NOCASE", "RTRIM"}
            ):
                raise _UncertainError
            values = [row[fold(name)] for name in names]
            if None in values:
                continue  # NULLs are never equal
            folded = tuple(_folded(self.table.column(name), row[fold(name)]) for name in names)
            found = (self.name, index.name, folded)
            if found in self.own.unique:
                raise _UncertainError
            yield found
            terms = (
                f"{quote_name(name)} = ? COLLATE {collation}"
                for name, collation in zip(names, index.collations, strict=True)
            )
            self._ask(" AND ".join(terms) + others, values)


_STORED = {
    "INTEGER": (int,),
    "NUMERIC": (int,),
    "TEXT": (str,),
    "REAL": (float,),
    "BLOB": (int, str, bytes),
}


def _folded(column: Column | None, value: Value) -> Value:
    """Fold a value that the column stores unchanged, so that equal ones are the same in any collation."""
    if column is None or type(value) not in _STORED[column.affinity]:
        raise _UncertainError
    # NOCASE looks at nothing that follows a NUL.
    return value.upper().partition("\0")[0].rstrip(" ") if isinstance(value, str) else value


T = TypeVar("T")


def _kept(find: Callable[[Statement, Schema], T], statement: Statement, schema: Schema) -> T:
    found: T = schema.keep(find, statement, schema) if statement.recurs else find(statement, schema)
    return found
