"""Predict the result of a write, so that it needs no dry run.

Only success is predicted. If that is not certain, the write goes into a dry run, so that an error is SQLite's own.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Any, NamedTuple

from pyrqlite._plan.clauses import (
    Cells,
    Clauses,
    Operand,
    clauses_of,
    has_query,
    shows_rowid,
)
from pyrqlite._plan.regions import EVERYTHING
from pyrqlite._protocol.messages import Item, item
from pyrqlite._sql.dml import parse_insert
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import Column, Index, Schema, Table, cached_by_schema, written_table
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.tokens import Token
from pyrqlite.types import AS_THEY_ARE, Value, adapt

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
        found = _key_in(statement, schema)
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
    target = _target(statement, schema)
    if target is None or target.name in own.unknown or EVERYTHING in own.unknown:
        return None
    work = _Predictor(statement, values, schema, target, own)
    try:
        return work.insert(is_reserved) if statement.verb == "INSERT" else work.change(is_changed)
    except _UncertainError:
        return None


class _Target(NamedTuple):
    """The table of a write and its folded name; the index of WHERE, and the `keys` if it asks for nothing else."""

    table: Table
    name: str
    clauses: Clauses
    where: int | None = None
    keys: Sequence[Operand] = ()


@cached_by_schema
def _target(statement: Statement, schema: Schema) -> _Target | None:
    """Return what a write changes; None if it cannot be predicted for any values."""
    table = written_table(statement, schema)
    if (
        table is None
        or table.kind != "table"
        or table.strict
        or table.without_rowid
        or table.text.generated
        or table.text.resolves_conflicts
        or any(trigger.text.event == statement.verb for trigger in table.triggers)
        or (statement.verb != "DELETE" and any(each.can_refuse_values for each in table.indexes))
    ):
        return None
    name, clauses = fold(table.name), clauses_of(statement, schema, table)
    if statement.verb == "INSERT":
        return _Target(table, name, clauses)
    tokens, where = statement.tokens, statement.find("WHERE")
    start = 2 if statement.verb == "UPDATE" else 3
    if (
        statement.returning is not None
        or has_query(tokens)
        or statement.find("FROM", "LIMIT", "ORDER", "INDEXED", start=start) is not None
        or fold(tokens[start - 1].name) != name
        or (len(tokens) > start and tokens[start].keyword not in ("SET", "WHERE"))
    ):
        return None
    found = None if where is None else clauses.only_equality(where + 1, {name})
    keys = found.operands if found is not None and found.column is table.rowid_column else ()
    return _Target(table, name, clauses, where, keys)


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
        next((value for value in column if value is not None), None)
        for column in zip(*rows, strict=True)
    ]
    found = predict(statement, values, schema, own, is_reserved=True, is_changed=False)
    table = written_table(statement, schema)
    if found is None or found.effect is None or found.effect.unique or table is None:
        return None
    for cells, column in product(clauses_of(statement, schema, table).rows or (), table.insertable):
        cell = cells.get(fold(column.name))
        if column.not_null and cell is not None and cell.number is not None:
            place = cell.number - 1
            if any(_is_null(row[place]) for row in rows):
                return None
    return Effect(fold(table.name), keys)


def _is_null(value: object) -> bool:
    return value is None or (type(value) not in AS_THEY_ARE and adapt(value) is None)


def effect_of(
    statement: Statement, schema: Schema | None, keys: Sequence[int] | None
) -> Effect | None:
    """Return the effect of a write after its dry run: the new keys, if these are all."""
    table = written_table(statement, schema)
    if schema is None or table is None or keys is None:
        return None
    if table.triggers and fold(table.name) in schema.inserted_by_triggers:
        return None
    if statement.verb in ("INSERT", "REPLACE"):
        insert = parse_insert(statement)
        if insert is None or insert.cores or len(keys) < max(len(insert.rows), 1):
            return None
    elif statement.verb == "UPDATE":
        changes = clauses_of(statement, schema, table).changes
        if changes is None or any(fold(key.name) in changes for key in table.primary_key):
            return None
    elif statement.verb != "DELETE":
        return None
    return Effect(fold(table.name), keys, complete=False)


def is_certain(statement: Statement, schema: Schema | None, *, has_own_keys: bool) -> bool:
    """Return whether a write has the same result whenever it succeeds: DDL, or an INSERT of rows.

    If it `has_own_keys`, the driver has given the keys.
    """
    if statement.kind is not StatementKind.WRITE:
        return True
    insert = parse_insert(statement)
    table = written_table(statement, schema)
    if insert is None or table is None or insert.cores or insert.resolution in ("IGNORE", "FAIL"):
        return False
    values = statement.tokens[insert.source + 1 :]
    if statement.returning is not None and (insert.upsert or has_query(values)):
        return False
    if shows_rowid(statement, table):
        return False
    if insert.upsert:
        clause = {token.keyword for token in statement.tokens[insert.source_end :]}
        if not insert.updates or clause & {"NOTHING", "WHERE"}:
            return False
    return (
        (has_own_keys or insert.updates or table.rowid_column is None)
        and not table.text.resolves_conflicts
        and not any(trigger.text.ignores for trigger in table.triggers)
    )


@cached_by_schema
def _key_in(statement: Statement, schema: Schema) -> tuple[str, int | Operand] | None:
    """Return the only table that a query reads, and where the keys of its rows are.

    That is the index of the key among its columns, or the value that the key has to equal.
    """
    tokens, source = statement.tokens, statement.find("FROM")
    if source is None or statement.verb != "SELECT" or statement.main or statement.is_compound:
        return None
    where = statement.find("WHERE", "GROUP", "ORDER", "LIMIT", start=source)
    words = [token for token in tokens[source + 1 : where] if token.keyword != "AS"]
    table = schema.table(words[0].name) if 1 <= len(words) <= 2 else None
    if table is None or table.rowid_column is None:
        return None
    aliases = {fold(word.name) for word in words}
    for place, (start, end) in enumerate(split_commas(tokens, 1, source)):
        column = [token for token in tokens[start:end] if token.keyword != "DISTINCT"]
        if column[-1].text == "*":
            break
        if _is_key(column, table, aliases):
            return fold(table.name), place
    # An aggregate returns a row even if it has found none.
    if where is None or any(token.text == "(" for token in tokens[:source]):
        return None
    stop = statement.find("GROUP", "HAVING", "ORDER", "LIMIT", start=where)
    for equality in clauses_of(statement, schema, table).equalities(where + 1, stop, aliases):
        if equality.column is table.rowid_column and len(equality.operands) == 1:
            return fold(table.name), equality.operands[0]
    return None


def _is_key(result: Sequence[Token], table: Table, aliases: set[str]) -> bool:
    """Return whether an entry of a list of results is the table's INTEGER PRIMARY KEY, by its own name."""
    if len(result) > 2 and result[-2].keyword == "AS":
        result = result[:-2]
    key = table.column_in(result, aliases)
    return key is not None and key is table.rowid_column and not table.is_rowid(result[-1].name)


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
        self.table, self.name, self.clauses, self.where, self.keys = target
        self.quoted = quote_name(self.table.name)
        self.key = self.table.rowid_column
        # Conditions: if a row meets one, the write fails.
        self.obstacles: list[str] = []
        self.asked: list[Value] = []

    def insert(self, is_reserved: bool) -> Prediction:
        """Predict an INSERT ... VALUES."""
        rows = self.clauses.rows
        if rows is None or self.table.text.checks:
            raise _UncertainError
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
        returned = None if self.statement.returning is None else self._returned(keys)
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
        condition, values = ("1", []) if where is None else self._condition(where + 1)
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

    def _condition(self, start: int) -> tuple[str, list[Value]]:
        """Return the text of a WHERE clause from this token on, and its values."""
        tokens, numbers = self.statement.tokens, self.statement.placeholders.occurrences
        begin = tokens[start].start
        pieces, values, end = [], [], begin
        for number, token in numbers:
            if token.start >= begin:
                pieces += [self.statement.text[end : token.start], "?"]
                values.append(self.values[number - 1])
                end = token.end
        return "".join([*pieces, self.statement.text[end:]]), values

    def _only_keys(self) -> list[int] | None:
        """Return the keys that the WHERE clause asks for; None if there is any other condition."""
        keys = [operand.value(self.values) for operand in self.keys]
        return [key for key in keys if type(key) is int] if {*map(type, keys)} == {int} else None

    # What may make a write fail

    def _changes(self, keys: Sequence[int] | None) -> list[UniqueRow]:
        """Check the values of an UPDATE, and return its new rows of unique indexes."""
        changes = self.clauses.changes
        if changes is None or (self.key is not None and fold(self.key.name) in changes):
            raise _UncertainError
        read_by_checks = {fold(token.name) for check in self.table.text.checks for token in check}
        if read_by_checks & changes.keys():
            raise _UncertainError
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
        for key in self.table.text.foreign_keys:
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
            for key in table.text.foreign_keys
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

    def _returned(self, keys: Sequence[int]) -> Sequence[tuple[int, ...]]:
        """Return the rows of a RETURNING that contains nothing but the key."""
        tokens, returning = self.statement.tokens, self.statement.returning
        assert returning is not None
        columns = split_commas(tokens, returning + 1, len(tokens))
        if not all(_is_key(tokens[a:b], self.table, {self.name}) for a, b in columns):
            raise _UncertainError
        return [(key,) * len(columns) for key in keys]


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
