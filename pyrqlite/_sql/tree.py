"""The syntax tree of a statement. The driver edits SQL in place, so each node knows its span in the text.

A tree is shared by all users of its statement: never change it. The fields of a node are in the order of the
text. Chains such as `a OR b OR ...` are as deep as they are long, so use `walk` and not recursion.

Source of the terms: https://www.sqlite.org/syntaxdiagrams.html
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import ClassVar, TypeVar, dataclass_transform

N = TypeVar("N", bound="AstNode")

# The functions that are called without parentheses.
CLOCK_KEYWORDS = ("CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP")


class AstNode:
    """A part of a statement: `text[start:stop]`, without the blanks and comments around it."""

    __match_args__: ClassVar[tuple[str, ...]]
    start: int
    stop: int
    # All nodes inside it, cached by the first walk: planning a statement takes dozens of walks.
    _inner: list[AstNode] | None = None

    def children(self) -> list[AstNode]:
        """Return the nodes directly inside this one."""
        found: list[AstNode] = []
        for field in self.__match_args__:
            value = getattr(self, field)
            if isinstance(value, AstNode):
                found.append(value)
            elif isinstance(value, list):
                found += value
        return found

    def walk(self, kind: type[N]) -> Iterator[N]:
        """Yield the nodes of this class in the order of the text: this one, and all inside it."""
        if self._inner is None:
            inner, waiting = [], self.children()[::-1]
            while waiting:
                inner.append(node := waiting.pop())
                waiting += reversed(node.children())
            self._inner = inner
        return (node for node in (self, *self._inner) if isinstance(node, kind))

    def has(self, kind: type[AstNode]) -> bool:
        """Return whether this node, or one inside it, is of this class."""
        return any(self.walk(kind))

    def __repr__(self) -> str:
        fields = (f"{field}={getattr(self, field)!r}" for field in self.__match_args__)
        return f"{type(self).__name__}({', '.join(fields)})"


@dataclass_transform(eq_default=False)
def _node(cls: type[N]) -> type[N]:
    """Make a class of nodes. They are compared by identity, so that they can be keys."""
    return dataclass(eq=False, repr=False)(cls)


# Names


@_node
class Name(AstNode):
    """An identifier."""

    text: str  # without its quotes
    folded: str  # as SQLite compares it
    quote: str  # the opening quote or bracket; empty if there is none


@_node
class NameList(AstNode):
    """Names of columns in parentheses."""

    names: list[Name]

    @property
    def folded(self) -> tuple[str, ...]:
        """The names as SQLite compares them."""
        return tuple(name.folded for name in self.names)


@_node
class ObjectName(AstNode):
    """The name of a table, view, index, trigger or pragma."""

    schema: Name | None
    name: Name

    @property
    def folded(self) -> str:
        """The name without its schema, as SQLite compares it."""
        return self.name.folded


@_node
class TypeName(AstNode):
    """A declared type, such as VARCHAR(10)."""

    words: str  # without the size


# Expressions


class Expression(AstNode):
    """Anything that has a value."""


@_node
class Literal(Expression):
    """A number, text, blob or NULL. A sign is an operator, and TRUE and FALSE are references."""

    value: int | float | str | bytes | None


@_node
class Parameter(Expression):
    """A placeholder."""

    number: int  # as SQLite numbers it, from 1


@_node
class Reference(Expression):
    """A column. If there is none of this name, SQLite takes "x" for a text, and TRUE and FALSE for numbers."""

    schema: Name | None
    table: Name | None
    name: Name


@_node
class FunctionCall(Expression):
    """A call of a function. CURRENT_TIMESTAMP and its like are calls without parentheses."""

    function: str  # folded
    is_distinct: bool
    arguments: list[Expression]  # none for count(*)
    order: list[OrderingTerm]
    filter: Expression | None
    over: Window | Name | None


@_node
class Unary(Expression):
    """An operator with one operand."""

    operator: str  # -, +, ~, NOT; after the operand ISNULL, NOTNULL (also for NOT NULL)
    operand: Expression


@_node
class Binary(Expression):
    """An operator between two operands."""

    left: Expression
    operator: str  # in upper case; = also for ==, <> also for !=; IS [NOT] [DISTINCT FROM]
    right: Expression


@_node
class Like(Expression):
    """A comparison with a pattern."""

    operand: Expression
    is_negated: bool
    operator: str  # LIKE, GLOB, REGEXP, MATCH
    pattern: Expression
    escape: Expression | None


@_node
class Between(Expression):
    """A comparison with a range."""

    operand: Expression
    is_negated: bool
    low: Expression
    high: Expression


@_node
class In(Expression):
    """A comparison with a list, a query or a table."""

    operand: Expression
    is_negated: bool
    among: Parentheses | Subquery | TableRef


@_node
class Collate(Expression):
    """An expression with a collation."""

    operand: Expression
    collation: Name


@_node
class Cast(Expression):
    """A conversion."""

    operand: Expression
    type: TypeName | None


@_node
class When(AstNode):
    """A branch of CASE."""

    condition: Expression
    result: Expression


@_node
class Case(Expression):
    """A choice among values."""

    operand: Expression | None
    branches: list[When]
    otherwise: Expression | None


@_node
class Parentheses(Expression):
    """Expressions in parentheses: a single one, a row, or a list."""

    items: list[Expression]


@_node
class Subquery(Expression):
    """A query in parentheses."""

    query: Query


@_node
class Exists(Expression):
    """A test for rows."""

    subquery: Subquery


@_node
class Raise(Expression):
    """RAISE in a trigger."""

    resolution: str  # IGNORE, ROLLBACK, ABORT, FAIL
    message: Expression | None


def unwrap(expression: Expression) -> Expression:
    """Return the expression without parentheses around it, which mean nothing to SQLite."""
    while isinstance(expression, Parentheses) and len(expression.items) == 1:
        [expression] = expression.items
    return expression


def conjuncts(condition: Expression | None) -> Iterator[Expression]:
    """Yield the conditions that are joined by AND: each of them holds if `condition` does."""
    waiting = [] if condition is None else [condition]
    while waiting:
        part = unwrap(waiting.pop())
        if isinstance(part, Binary) and part.operator == "AND":
            waiting += (part.right, part.left)
        else:
            yield part


# Queries


@_node
class OrderingTerm(AstNode):
    """An entry of ORDER BY, or a column of an index."""

    value: Expression
    direction: str  # ASC, DESC or empty
    nulls: str  # FIRST, LAST or empty


@_node
class Window(AstNode):
    """The definition of a window, in parentheses."""

    base: Name | None
    partition: list[Expression]
    order: list[OrderingTerm]
    bounds: list[Expression]  # the distances before PRECEDING and FOLLOWING


@_node
class NamedWindow(AstNode):
    """An entry of WINDOW."""

    name: Name
    window: Window


@_node
class Star(AstNode):
    """All columns, as an entry of SELECT or RETURNING."""

    table: Name | None


@_node
class ResultColumn(AstNode):
    """An entry of SELECT or RETURNING that is not a `*`."""

    value: Expression
    alias: Name | None
    label: str  # SQLite's name for an expression without an alias: its text, and comments after it


@_node
class TableRef(AstNode):
    """A table, view or common table by its name; with arguments, a table-valued function."""

    name: ObjectName
    arguments: Parentheses | None


@_node
class IndexHint(AstNode):
    """INDEXED BY; without a name, NOT INDEXED."""

    index: Name | None


@_node
class Source(AstNode):
    """An entry of FROM. Its span begins after the join operator."""

    join: tuple[str, ...]  # such as ("LEFT", "JOIN") or (",",); empty for the first entry
    relation: TableRef | Subquery | From
    alias: Name | None
    hint: IndexHint | None
    on: Expression | None
    using: NameList | None


@_node
class From(AstNode):
    """A FROM clause with its keyword, or a join with the parentheses around it."""

    sources: list[Source]


@_node
class Select(AstNode):
    """One SELECT of a query."""

    is_distinct: bool
    columns: list[ResultColumn | Star]
    from_: From | None
    where: Expression | None
    group: list[Expression]
    having: Expression | None
    windows: list[NamedWindow]


@_node
class Values(AstNode):
    """One VALUES of a query."""

    rows: list[Parentheses]


@_node
class CTE(AstNode):
    """An entry of WITH."""

    name: Name
    columns: NameList | None
    is_materialized: bool | None  # None if SQLite decides
    subquery: Subquery


@_node
class With(AstNode):
    """A WITH clause, with its keyword."""

    tables: list[CTE]


@_node
class Limit(AstNode):
    """A LIMIT clause, with its keyword."""

    operands: list[Expression]
    has_comma: bool  # then the offset comes first

    @property
    def count(self) -> Expression:
        """The most rows."""
        return self.operands[1 if self.has_comma else 0]

    @property
    def offset(self) -> Expression | None:
        """The number of rows to skip."""
        return self.operands[0 if self.has_comma else 1] if len(self.operands) > 1 else None


@_node
class Query(AstNode):
    """A complete query."""

    with_: With | None
    cores: list[Select | Values]
    operators: tuple[str, ...]  # between the cores: UNION, UNION ALL, EXCEPT, INTERSECT
    order: list[OrderingTerm]
    limit: Limit | None

    @property
    def select(self) -> Select | None:
        """Its only SELECT; None for a compound query or VALUES."""
        first = self.cores[0]
        return first if isinstance(first, Select) and not self.operators else None


# Writes


@_node
class Target(AstNode):
    """The table or view that a statement writes."""

    name: ObjectName
    alias: Name | None
    hint: IndexHint | None


@_node
class Assignment(AstNode):
    """An entry of SET."""

    columns: list[Name]
    value: Expression


@_node
class Upsert(AstNode):
    """An ON CONFLICT clause."""

    index: list[OrderingTerm]
    index_where: Expression | None
    assignments: list[Assignment]  # none for DO NOTHING
    where: Expression | None


@_node
class Returning(AstNode):
    """A RETURNING clause, with its keyword."""

    columns: list[ResultColumn | Star]


@_node
class DefaultValues(AstNode):
    """DEFAULT VALUES in an INSERT."""


@_node
class Insert(AstNode):
    """INSERT or REPLACE."""

    with_: With | None
    resolution: str  # the word after OR, or empty; REPLACE also for REPLACE INTO
    target: Target
    columns: NameList | None
    source: Query | DefaultValues
    upserts: list[Upsert]
    returning: Returning | None

    @property
    def rows(self) -> list[Parentheses]:
        """The rows of a plain VALUES; none for any other source."""
        match self.source:
            case Query(cores=[Values(rows)]):
                return rows
        return []

    @property
    def query(self) -> Query | None:
        """The source, unless that is a plain VALUES or DEFAULT VALUES."""
        return self.source if isinstance(self.source, Query) and not self.rows else None

    @property
    def has_update(self) -> bool:
        """Whether it has a DO UPDATE."""
        return any(upsert.assignments for upsert in self.upserts)


@_node
class Update(AstNode):
    """UPDATE."""

    with_: With | None
    resolution: str  # the word after OR, or empty
    target: Target
    assignments: list[Assignment]
    from_: From | None
    where: Expression | None
    returning: Returning | None
    order: list[OrderingTerm]
    limit: Limit | None


@_node
class Delete(AstNode):
    """DELETE."""

    resolution: ClassVar[str] = ""

    with_: With | None
    target: Target
    where: Expression | None
    returning: Returning | None
    order: list[OrderingTerm]
    limit: Limit | None


Write = Insert | Update | Delete


# Constraints. On a column, their lists of columns are empty. `resolution` is the word after ON CONFLICT, or empty.


class Constraint(AstNode):
    """A clause of a column or a table."""


@_node
class ConstraintName(Constraint):
    """CONSTRAINT and a name. SQLite allows it without a constraint after it."""

    name: Name


@_node
class PrimaryKey(Constraint):
    """PRIMARY KEY."""

    columns: list[OrderingTerm]
    resolution: str
    is_autoincrement: bool
    is_descending: bool  # one of its columns has DESC


@_node
class Unique(Constraint):
    """UNIQUE."""

    columns: list[OrderingTerm]
    resolution: str


@_node
class NotNull(Constraint):
    """NOT NULL."""

    resolution: str


@_node
class Check(Constraint):
    """CHECK."""

    condition: Expression


@_node
class Default(Constraint):
    """DEFAULT. A bare name there is a text, and a `Literal` here."""

    value: Expression


@_node
class Collation(Constraint):
    """COLLATE on a column."""

    name: Name


@_node
class Generated(Constraint):
    """The expression of a generated column."""

    value: Expression
    is_stored: bool


@_node
class ForeignKeyClause(Constraint):
    """REFERENCES, on a table with FOREIGN KEY before it."""

    columns: list[Name]
    parent: Name
    parent_columns: list[Name]  # none for its primary key
    on_delete: str  # NO ACTION, RESTRICT, CASCADE, SET NULL, SET DEFAULT
    on_update: str
    is_deferred: bool = False


@_node
class ColumnDefinition(AstNode):
    """A column in CREATE TABLE or ALTER TABLE."""

    name: Name
    type: TypeName | None
    constraints: list[Constraint]


# Definitions


@_node
class Create(AstNode):
    """What all forms of CREATE have."""

    is_temporary: bool  # by the keyword; the schema in the name may say so too
    kind: str  # as in sqlite_schema: table, index, view, trigger
    if_not_exists: bool
    name: ObjectName


@_node
class CreateTable(Create):
    """CREATE TABLE with columns."""

    columns: list[ColumnDefinition]
    constraints: list[Constraint]
    options: tuple[str, ...]  # STRICT, WITHOUT ROWID


@_node
class CreateTableAs(Create):
    """CREATE TABLE ... AS."""

    query: Query


@_node
class CreateVirtualTable(Create):
    """CREATE VIRTUAL TABLE."""

    module: Name
    names: list[Name]  # each word or text in its arguments: only the module knows their syntax


@_node
class CreateIndex(Create):
    """CREATE INDEX."""

    is_unique: bool
    table: Name
    columns: list[OrderingTerm]
    where: Expression | None


@_node
class CreateView(Create):
    """CREATE VIEW."""

    columns: NameList | None
    query: Query


@_node
class CreateTrigger(Create):
    """CREATE TRIGGER."""

    timing: str  # BEFORE, AFTER, INSTEAD OF
    event: str  # INSERT, UPDATE, DELETE
    columns: list[Name]  # of UPDATE OF
    table: ObjectName
    when: Expression | None
    body: list[Query | Write]


@_node
class Drop(AstNode):
    """DROP."""

    kind: str  # as in sqlite_schema: table, index, view, trigger
    if_exists: bool
    name: ObjectName


@_node
class AlterTable(AstNode):
    """ALTER TABLE."""

    name: ObjectName
    # RENAME TO, RENAME COLUMN, ADD COLUMN, DROP COLUMN,
    # ADD CONSTRAINT, DROP CONSTRAINT, SET NOT NULL, DROP NOT NULL
    action: str
    subject: Name | None = None  # the column or constraint
    new: Name | ColumnDefinition | Constraint | None = None  # the new name, or what is added


DDLStatement = Create | Drop | AlterTable


# Other statements


@_node
class Begin(AstNode):
    """BEGIN."""

    behavior: str  # DEFERRED, IMMEDIATE, EXCLUSIVE


@_node
class Commit(AstNode):
    """COMMIT or END."""


@_node
class Rollback(AstNode):
    """ROLLBACK; with a savepoint, ROLLBACK TO."""

    savepoint: Name | None


@_node
class Savepoint(AstNode):
    """SAVEPOINT."""

    name: Name


@_node
class Release(AstNode):
    """RELEASE."""

    name: Name


@_node
class Pragma(AstNode):
    """PRAGMA."""

    name: ObjectName
    argument: str | None  # without quotes, with a minus sign


@_node
class Maintenance(AstNode):
    """ANALYZE, REINDEX or VACUUM."""

    verb: str
    name: ObjectName | None
    into: Expression | None  # the file of VACUUM INTO


@_node
class Attachment(AstNode):
    """ATTACH or DETACH."""

    verb: str
    operands: list[Expression]


@_node
class Explain(AstNode):
    """EXPLAIN or EXPLAIN QUERY PLAN."""

    statement: AstNode


@_node
class Unknown(AstNode):
    """A statement that is not valid, newer than the grammar, or nested too deeply. The server says which."""

    reason: str  # in SQLite's words for a syntax error
    names: list[Name]  # each word or text in it, keywords too: it may use any of them
    keywords: dict[str, int]  # where each word is first, outside of parentheses; in upper case
    into: str | None  # the table after INTO, folded
