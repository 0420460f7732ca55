"""A model of the database's schema: tables, columns, indexes, views and triggers. `schema_queries.py` builds it.

The text of a statement does not tell what it does: DEFAULTs, triggers, foreign keys and unique indexes take part.
The planner looks these up here, without a request.

A `Schema` is a snapshot: after DDL there is a new one, which shares the unchanged objects. Definitions are parsed
on first use, since a schema may have thousands. If the grammar does not know one, the properties assume the worst.
A "folded" name is in lower case, as `identifiers.fold` returns it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from operator import call
from typing import Any, TypeVar

from pyrqlite._cache import sized_cache
from pyrqlite._fork_safety import cached_property
from pyrqlite._sql import tree
from pyrqlite._sql.grammar.parser import parse_default, parse_definition
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import Volatility, sources_of

T = TypeVar("T")
N = TypeVar("N", bound=tree.AstNode)

# What the driver itself keeps in the user's database: its tables, and the triggers of tracked tables.
INTERNAL_PREFIX = "_pyrqlite_"
# The application_id of the file that stands at a redirected path, and has no data.
PLACEHOLDER_ID = int.from_bytes(b"pyrq")
ROWID_NAMES = ("rowid", "_rowid_", "oid")
_AFFINITIES = (
    (("INT",), "INTEGER"),
    (("CHAR", "CLOB", "TEXT"), "TEXT"),
    (("BLOB",), "BLOB"),
    (("REAL", "FLOA", "DOUB"), "REAL"),
)


def affinity_of(declared_type: str) -> str:
    """Return INTEGER, TEXT, BLOB, REAL or NUMERIC for a declared type, by the rules of SQLite."""
    declared = declared_type.upper()
    for parts, affinity in _AFFINITIES:
        if any(part in declared for part in parts):
            return affinity
    return "NUMERIC" if declared else "BLOB"


def reachable(start: Iterable[T], neighbours: Callable[[T], Iterable[T]]) -> list[T]:
    """Return these objects, their neighbours, the neighbours of those, and so on; each once."""
    found: list[T] = []
    waiting = list(start)
    while waiting:
        if (each := waiting.pop()) not in found:
            found.append(each)
            waiting.extend(neighbours(each))
    return found


def _names_in(node: tree.AstNode) -> frozenset[str]:
    return frozenset(name.folded for name in node.walk(tree.Name))


@dataclass(frozen=True, slots=True)
class SchemaObject:
    """A row of sqlite_schema."""

    kind: str  # table, index, view, trigger
    name: str
    table: str  # to which it belongs; for a table or view its own name
    sql: str | None
    place: int = field(compare=False)  # its rowid, which nodes may count differently
    # A checksum over all objects of its table and their rowids. Only the server computes it.
    checksum: int | None = field(default=None, compare=False)


Objects = Mapping[str, Sequence[SchemaObject]]  # by the folded name of their table or view


@dataclass(frozen=True)
class Column:
    """A column of a table."""

    name: str
    declared_type: str
    not_null: bool
    default_sql: str | None  # the text of its DEFAULT, without parentheses around it
    primary_key: int  # its place in the primary key, from 1; else 0
    hidden: int  # 2 for a virtual generated column, 3 for a stored one; else 0

    @cached_property
    def default(self) -> tree.Expression | tree.Unknown | None:
        """The tree of `default_sql`."""
        return None if self.default_sql is None else parse_default(self.default_sql)

    @property
    def generated(self) -> bool:
        """Whether its value is computed and cannot be given."""
        return self.hidden in (2, 3)

    @cached_property
    def affinity(self) -> str:
        """INTEGER, TEXT, BLOB, REAL or NUMERIC, by the rules of SQLite."""
        return affinity_of(self.declared_type)

    @cached_property
    def default_source(self) -> Volatility:
        """The volatile inputs of its DEFAULT, such as the clock."""
        return sources_of(self.default) if self.default is not None else Volatility.NONE


@dataclass(frozen=True)
class ForeignKey:
    """A REFERENCES clause. Its names are folded."""

    columns: tuple[str, ...]  # those that refer
    parent: str
    is_deferred: bool  # it is only enforced at the end of a transaction
    parent_columns: tuple[str, ...] = ()  # none for its primary key
    on_delete: str = ""  # as in `tree.ForeignKeyClause`; empty if it is not known
    on_update: str = ""

    @property
    def has_action(self) -> bool:
        """Whether a change of the parent may be refused at once, or change the children."""
        return {self.on_delete, self.on_update} != {"NO ACTION"}


@dataclass(frozen=True)
class Index:
    """An index of a table, from CREATE INDEX or from a constraint."""

    name: str
    unique: bool
    origin: str  # c for CREATE INDEX, u for UNIQUE, pk for PRIMARY KEY
    partial: bool
    columns: tuple[str | None, ...]  # of its key; None for an expression
    collations: tuple[str, ...]  # of these columns
    sql: str  # empty for the index of a constraint

    @cached_property
    def definition(self) -> tree.CreateIndex | tree.Unknown | None:
        """The tree of `sql`; None for the index of a constraint."""
        return parse_definition(self.sql, tree.CreateIndex) if self.sql else None

    @cached_property
    def can_refuse_values(self) -> bool:
        """Whether an error in one of its expressions can refuse a row: a function's, or of malformed JSON."""
        for node in () if self.definition is None else self.definition.walk(tree.AstNode):
            match node:
                case tree.FunctionCall() | tree.Binary(operator="->" | "->>") | tree.Unknown():
                    return True
        return False


@dataclass(frozen=True, eq=False)
class Trigger:
    """A trigger and the name of its table or view."""

    name: str
    table: str
    sql: str

    @cached_property
    def definition(self) -> tree.CreateTrigger | tree.Unknown:
        """The tree of `sql`."""
        return parse_definition(self.sql, tree.CreateTrigger)

    def fires_on(self, event: str) -> bool:
        """Return whether an INSERT, UPDATE or DELETE may fire it."""
        return isinstance(self.definition, tree.Unknown) or self.definition.event == event

    @property
    def fires_after(self) -> bool:
        """Whether it may run after its row was written."""
        return isinstance(self.definition, tree.Unknown) or self.definition.timing == "AFTER"

    @cached_property
    def writes(self) -> frozenset[str]:
        """The tables and views, folded, that its body may write."""
        if isinstance(self.definition, tree.Unknown):
            return _names_in(self.definition)
        return frozenset(target.name.folded for target in self.definition.walk(tree.Target))

    @cached_property
    def inserts(self) -> frozenset[str]:
        """The tables and views, folded, into which its body may insert."""
        if isinstance(self.definition, tree.Unknown):
            return self.writes
        return frozenset(each.target.name.folded for each in self.definition.walk(tree.Insert))

    @cached_property
    def ignores(self) -> bool:
        """Whether it may skip a row with RAISE(IGNORE)."""
        if isinstance(self.definition, tree.Unknown):
            return True
        return any(each.resolution == "IGNORE" for each in self.definition.walk(tree.Raise))

    @cached_property
    def sources(self) -> Volatility:
        """The volatile inputs of its definition, such as the clock."""
        return sources_of(self.definition)


@dataclass(frozen=True, eq=False)
class View:
    """A view."""

    name: str
    sql: str

    @cached_property
    def definition(self) -> tree.CreateView | tree.Unknown:
        """The tree of `sql`."""
        return parse_definition(self.sql, tree.CreateView)

    @cached_property
    def sources(self) -> Volatility:
        """The volatile inputs of its query, such as the clock."""
        return sources_of(self.definition)


@dataclass(frozen=True, eq=False)
class Table:
    """A table of the main database.

    `kind` is "table", "virtual" or "shadow". The schema has columns and indexes only for the first kind.
    """

    name: str
    kind: str
    sql: str
    without_rowid: bool
    strict: bool
    columns: tuple[Column, ...]
    indexes: tuple[Index, ...]
    triggers: tuple[Trigger, ...]
    has_other_nocase: bool = False  # an extension has replaced this collation

    @cached_property
    def definition(self) -> tree.CreateTable | tree.CreateVirtualTable | tree.Unknown:
        """The tree of `sql`."""
        if self.kind == "virtual":
            return parse_definition(self.sql, tree.CreateVirtualTable)
        return parse_definition(self.sql, tree.CreateTable)

    @cached_property
    def lower_sql(self) -> str:
        """`sql`, folded. A search in it saves the parsing of most tables."""
        return fold(self.sql)

    @cached_property
    def key_clauses(self) -> Sequence[tree.ForeignKeyClause]:
        """The trees of its REFERENCES clauses."""
        return (
            [*self.definition.walk(tree.ForeignKeyClause)] if "references" in self.lower_sql else ()
        )

    @cached_property
    def _columns(self) -> Mapping[str, Column]:
        return {fold(column.name): column for column in self.columns}

    def column(self, name: str) -> Column | None:
        """Return the column of this name, in any case."""
        return self._columns.get(fold(name))

    def _of_columns(self, kind: type[N]) -> Iterator[tuple[str, N]]:
        """Yield the constraints of this class on columns, each after the folded name of its column."""
        for column in self.definition.walk(tree.ColumnDefinition):
            for constraint in column.constraints:
                if isinstance(constraint, kind):
                    yield column.name.folded, constraint

    def _may_hide(self, keyword: str) -> bool:
        """Return whether the definition could not be parsed, and contains this keyword."""
        return isinstance(self.definition, tree.Unknown) and keyword in _names_in(self.definition)

    @cached_property
    def autoincrement(self) -> bool:
        """Whether its keys are never used again."""
        if "autoincrement" not in self.lower_sql:
            return False
        keys = self.definition.walk(tree.PrimaryKey)
        return any(key.is_autoincrement for key in keys) or self._may_hide("autoincrement")

    @cached_property
    def checks(self) -> Sequence[tree.Check | tree.Unknown]:
        """Its CHECK constraints; the whole definition if the grammar does not know it."""
        if isinstance(self.definition, tree.Unknown):
            return [self.definition]
        return [*self.definition.walk(tree.Check)]

    @cached_property
    def resolves_conflicts(self) -> bool:
        """Whether a constraint may have an ON CONFLICT clause of its own."""
        return self._may_hide("conflict") or any(
            isinstance(each, tree.PrimaryKey | tree.Unique | tree.NotNull) and each.resolution
            for each in self.definition.walk(tree.Constraint)
        )

    @cached_property
    def foreign_keys(self) -> list[ForeignKey]:
        """Its REFERENCES clauses. If the grammar does not know the definition, each has all its columns."""
        if "references" not in self.lower_sql:
            return []
        if isinstance(self.definition, tree.Unknown):
            return [
                ForeignKey(tuple(self._columns), parent.folded, is_deferred=False)
                for word, parent in pairwise(self.definition.names)
                if word.folded == "references"
            ]
        on_column = {key: (column,) for column, key in self._of_columns(tree.ForeignKeyClause)}
        return [
            ForeignKey(
                on_column.get(key) or tuple(name.folded for name in key.columns),
                key.parent.folded,
                key.is_deferred,
                tuple(name.folded for name in key.parent_columns),
                on_delete=key.on_delete,
                on_update=key.on_update,
            )
            for key in self.key_clauses
        ]

    @cached_property
    def _collations(self) -> Mapping[str, str]:
        if self._may_hide("collate"):
            return dict.fromkeys(self._columns, "")
        return {name: each.name.text.upper() for name, each in self._of_columns(tree.Collation)}

    def collation(self, column: Column) -> str:
        """Return the collation that comparisons of the column use, in upper case; empty if it is not known."""
        name = self._collations.get(fold(column.name), "BINARY")
        return "" if self.has_other_nocase and name == "NOCASE" else name

    @cached_property
    def _generated_from(self) -> Mapping[str, frozenset[str]]:
        """The names in the expression of each generated column; all are folded."""
        if isinstance(self.definition, tree.Unknown):
            generated = (name for name, column in self._columns.items() if column.generated)
            return dict.fromkeys(generated, frozenset(self._columns))
        return {name: _names_in(each) for name, each in self._of_columns(tree.Generated)}

    @cached_property
    def primary_key(self) -> tuple[Column, ...]:
        """The columns of the primary key in their order there."""
        key = [column for column in self.columns if column.primary_key]
        return tuple(sorted(key, key=lambda column: column.primary_key))

    @cached_property
    def rowid_column(self) -> Column | None:
        """The INTEGER PRIMARY KEY that is the rowid, or None.

        `INTEGER PRIMARY KEY DESC` is not: it has an index of origin pk.
        """
        key = self.primary_key
        if (
            len(key) == 1
            and key[0].declared_type.upper() == "INTEGER"
            and not self.without_rowid
            and all(index.origin != "pk" for index in self.indexes)
        ):
            return key[0]
        return None

    @property
    def rowid_name(self) -> str | None:
        """A name of the rowid, or None if columns have taken all of them."""
        if self.rowid_column is not None:
            return self.rowid_column.name
        return next(filter(self.is_rowid, ROWID_NAMES), None)

    def is_rowid(self, name: str) -> bool:
        """Return whether the name means the rowid: it is one of its three, and no column has it."""
        return (
            fold(name) in ROWID_NAMES
            and self.kind == "table"
            and not self.without_rowid
            and self.column(name) is None
        )

    @cached_property
    def check_sources(self) -> Volatility:
        """The volatile inputs of its CHECKs, such as the clock."""
        found = Volatility.NONE
        for check in self.checks:
            found |= sources_of(check)
        return found

    @cached_property
    def pure_functions(self) -> frozenset[str]:
        """The functions in its CHECKs, generated columns and indexes, where SQLite does not allow 'now'."""
        indexes = filter(None, (index.definition for index in self.indexes))
        nodes = (*self.checks, *self.definition.walk(tree.Generated), *indexes)
        return frozenset(call.function for node in nodes for call in node.walk(tree.FunctionCall))

    @cached_property
    def unique_indexes(self) -> tuple[Index, ...]:
        """The indexes that allow no duplicates."""
        return tuple(index for index in self.indexes if index.unique)

    def depends_on(self, index: Index) -> frozenset[str]:
        """Return the columns, folded, on which the entries of an index of this table depend; perhaps more."""
        named = {fold(name) for name in index.columns if name is not None}
        if index.definition is not None:
            named |= _names_in(index.definition)
        found = reachable(named, lambda name: self._generated_from.get(name, ()))
        return frozenset(name for name in found if self.column(name) is not None)

    @cached_property
    def unique_columns(self) -> frozenset[str]:
        """The columns, folded, on which the primary key and the unique indexes depend; perhaps more."""
        key = frozenset(fold(column.name) for column in self.primary_key)
        return key.union(*map(self.depends_on, self.unique_indexes))

    @cached_property
    def keys(self) -> tuple[tuple[Column, ...], ...]:
        """The unique keys whose columns are NOT NULL and indexed in their own collations. The rowid comes first."""
        found: list[tuple[Column, ...]] = (
            [(self.rowid_column,)] if self.rowid_column is not None else []
        )
        for index in self.unique_indexes:
            columns = [self.column(name) for name in index.columns if name is not None]
            if not index.partial and len(columns) == len(index.columns):
                key = tuple(column for column in columns if column is not None and column.not_null)
                collations = tuple(self.collation(column) for column in key)
                if collations == tuple(map(str.upper, index.collations)):
                    found.append(key)
        return tuple(found)

    @property
    def insertable(self) -> tuple[Column, ...]:
        """The columns that an INSERT without a list of columns fills."""
        return tuple(column for column in self.columns if not column.hidden)


@dataclass(frozen=True, eq=False)
class Schema:
    """The tables, views and triggers of the main database by folded names, and whether foreign keys are enforced.

    `tracked` maps each table that has triggers of the driver to the SQL of these, by their names. They record the
    writes of other programs, and are not among `triggers`.

    `version` is SQLite's schema cookie, which nodes may count differently. Schemas are compared by identity, so
    that they can be keys of caches.
    """

    version: int
    enforces_foreign_keys: bool
    tables: Mapping[str, Table]
    views: Mapping[str, View]
    triggers: Mapping[str, Sequence[Trigger]]
    tracked: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    objects: Objects = field(default_factory=dict, repr=False)
    size_of_tables: int = 0  # the result of SIZE_OF_TABLES
    # Views and virtual tables with their columns, once the server has described them; None if broken.
    described: dict[View | Table, Table | None] = field(default_factory=dict, repr=False)
    # True in the copy of a schema that plans writes under PRAGMA recursive_triggers.
    has_recursion: bool = False

    @cached_property
    def keep(self) -> Callable[..., Any]:
        """`keep(function, *arguments)` calls a pure function through a cache that dies with this schema."""
        return sized_cache(call)

    def drop_plans(self) -> None:
        """Free the cache of `keep` now. Its cycle with the schema would wait for the garbage collector."""
        vars(self).pop("keep", None)

    def table(self, name: str) -> Table | None:
        """Return the table of this name, in any case."""
        return self.tables.get(fold(name))

    def view(self, name: str) -> View | None:
        """Return the view of this name, in any case."""
        return self.views.get(fold(name))

    @cached_property
    def _texts(self) -> dict[str, Sequence[str]]:
        return {}

    @cached_property
    def user_objects(self) -> Objects:
        """`objects` without the tables of SQLite and of the driver."""
        return filter_user_objects(self.objects)

    @cached_property
    def owners(self) -> Mapping[str, str]:
        """The table or view of each index and trigger. Names are folded."""
        return {fold(each.name): name for name, own in self.objects.items() for each in own[1:]}

    def has_same_objects(self, other: Schema | None) -> bool:
        """Return whether another schema differs at most in the tables of SQLite and of the driver."""
        return other is self or (other is not None and other.user_objects == self.user_objects)

    def texts_of(self, name: str) -> Sequence[str]:
        """Return the sorted SQL of a table or view (folded), and of its indexes and triggers.

        For an object of the driver, the name stands in place of the SQL.
        """
        if name not in self._texts and name in self.objects:
            self._texts[name] = sorted(
                each.name if each.name.startswith(INTERNAL_PREFIX) else each.sql
                for each in self.objects[name]
                if each.sql is not None
            )
        return self._texts.get(name, ())

    @cached_property
    def references(self) -> Mapping[str, Sequence[tuple[str, tree.ForeignKeyClause]]]:
        """For each parent table, the foreign keys that refer to it, with their tables. Names are folded."""
        return _References(self.tables)

    def children_of(self, parent: str) -> list[str]:
        """Return the tables that have a foreign key to this one. Names are folded."""
        named = _naming(self.tables, parent)
        return [
            name for name, table in named if any(key.parent == parent for key in table.foreign_keys)
        ]

    def triggers_on(self, name: str) -> Sequence[Trigger]:
        """Return the triggers on a table or view."""
        return self.triggers.get(fold(name), ())


def _naming(tables: Mapping[str, Table], name: str) -> Iterator[tuple[str, Table]]:
    """Yield the tables whose texts may have a folded name. The others need not be parsed."""
    word = max(re.split("[\"'`]", name), key=len)  # this part is the same in all quotes
    return (each for each in tables.items() if word in each[1].lower_sql)


class _References(Mapping[str, Sequence[tuple[str, tree.ForeignKeyClause]]]):
    """`Schema.references`. It looks for the keys of a parent when they are first asked for."""

    def __init__(self, tables: Mapping[str, Table]) -> None:
        self._tables = tables
        self._has_any = any(table.key_clauses for table in tables.values())
        self._found: dict[str, list[tuple[str, tree.ForeignKeyClause]]] = {}

    def __getitem__(self, parent: str) -> Sequence[tuple[str, tree.ForeignKeyClause]]:
        found = self._found.get(parent)
        if found is None:
            named = _naming(self._tables, parent)
            keys = ((name, key) for name, table in named for key in table.key_clauses)
            found = [each for each in keys if each[1].parent.folded == parent]
            if parent in self._tables:  # a program may name any number of others
                self._found[parent] = found
        if not found:
            raise KeyError(parent)
        return found

    def __contains__(self, parent: Any) -> bool:
        found = self._found.get(parent)
        return super().__contains__(parent) if found is None else bool(found)

    def __iter__(self) -> Iterator[str]:
        keys = (key for table in self._tables.values() for key in table.key_clauses)
        return iter(dict.fromkeys(key.parent.folded for key in keys))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __bool__(self) -> bool:
        return self._has_any


def written_table(statement: Statement, schema: Schema | None) -> Table | None:
    """Return the table that an INSERT, UPDATE or DELETE names; None if it is not known."""
    if schema is None or not isinstance(statement.tree, tree.Write):
        return None
    return schema.tables.get(statement.tree.target.name.folded)


def filter_user_objects(objects: Objects) -> Objects:
    """Return the objects of all tables and views but those of SQLite and of the driver."""
    own = (INTERNAL_PREFIX, "sqlite_")
    return {name: each for name, each in objects.items() if not name.startswith(own)}
