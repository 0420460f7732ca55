"""Turn a text into a `Statement`: its kind, its placeholders and, on first use, its syntax tree.

The kind decides the route of a statement: a write that was taken for a read would bypass the Raft log. So all but
the tree comes from the tokens, and is known even if the grammar does not know the statement.

`parse` caches by text, so a program that repeats a statement pays for this once.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from weakref import WeakValueDictionary

from pyrqlite._cache import MAX_BYTES, SharedObject, sized_cache
from pyrqlite._fork_safety import cached_property
from pyrqlite._sql import tree
from pyrqlite._sql.feature_versions import Feature, newest_feature
from pyrqlite._sql.grammar.parser import parse_tokens
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.locking_clause import NO_CLAUSE, LockingClause, cut_locking_clauses
from pyrqlite._sql.parameters import Placeholders, apply_templates, are_bound, bind
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite._sql.tokenizer import Token, TokenKind, significant
from pyrqlite._sql.tree import AstNode
from pyrqlite._sql.writing_functions import is_writing_function
from pyrqlite.errors import ProgrammingError
from pyrqlite.types import Value, adapt

# `may_write` also gets statements for other kinds of databases, so it uses these patterns and not the grammar.

_READ = re.compile(
    r"[\s(]*(SELECT|VALUES|SHOW|PRAGMA|SET|BEGIN|SAVEPOINT|RELEASE|ROLLBACK)\b", re.I
)
_WITH = re.compile(r"[\s(]*WITH\b", re.I)
_WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE|REPLACE|MERGE)\b", re.I)


def may_write(sql: str) -> bool:
    """Return whether a statement may change data. One that is not recognized counts as a write."""
    return bool(_WRITE.search(sql)) if _WITH.match(sql) else not _READ.match(sql)


class StatementKind(enum.Enum):
    """How a statement has to be treated."""

    EMPTY = "empty"
    READ = "read"  # SELECT, VALUES
    WRITE = "write"  # INSERT, REPLACE, UPDATE, DELETE
    DDL = "definition"  # CREATE, DROP, ALTER
    MAINTENANCE = "maintenance"  # ANALYZE, REINDEX, VACUUM
    PRAGMA = "pragma"
    EXPLAIN = "explain"
    CONTROL = "control"  # BEGIN, COMMIT, END, ROLLBACK, SAVEPOINT, RELEASE
    ATTACHMENT = "attachment"  # ATTACH, DETACH
    UNKNOWN = "unknown"  # not SQL as SQLite knows it: the server says what is wrong


_KINDS = {
    **dict.fromkeys(("SELECT", "VALUES"), StatementKind.READ),
    **dict.fromkeys(("INSERT", "REPLACE", "UPDATE", "DELETE"), StatementKind.WRITE),
    **dict.fromkeys(("CREATE", "DROP", "ALTER"), StatementKind.DDL),
    **dict.fromkeys(("ANALYZE", "REINDEX", "VACUUM"), StatementKind.MAINTENANCE),
    "PRAGMA": StatementKind.PRAGMA,
    "EXPLAIN": StatementKind.EXPLAIN,
    **dict.fromkeys(
        ("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"), StatementKind.CONTROL
    ),
    **dict.fromkeys(("ATTACH", "DETACH"), StatementKind.ATTACHMENT),
}
# The results of these functions depend on what a connection has done before.
STATE_FUNCTIONS = frozenset({"last_insert_rowid", "changes", "total_changes"})
_BEFORE_TRIGGER = ("EXPLAIN", "QUERY", "PLAN", "CREATE", "TEMP", "TEMPORARY")
_TEMPORARY = {("create", "temp"), ("create", "temporary"), ("temp", ".")}
_STATISTICS = frozenset({"sqlite_stat1", "sqlite_stat2", "sqlite_stat3", "sqlite_stat4"})
# A larger statement is not cached: with its rewritten forms, it would displace all others.
_MAX_CACHED_BYTES = MAX_BYTES // 2
# A text up to this length is always below that limit.
_CACHED_LENGTH = 16_384


@dataclass(frozen=True, eq=False)  # compared by identity: parse() gives one object for one text
class Statement(SharedObject):
    """One SQL statement, without the blanks, comments and semicolons around it."""

    text: str
    tokens: tuple[Token, ...]  # without blanks and comments; only for this package
    verb: str  # the first keyword, or the one after a WITH clause
    kind: StatementKind
    placeholders: Placeholders
    without_returning: str  # the text before the RETURNING of a write; else all of it
    locks: bool = False  # FOR UPDATE was at its end; SQLite does not know that, so it is cut off
    locking: LockingClause = NO_CLAUSE  # the details of that clause
    is_stateless: bool = False  # a query with none of `locks`, `calls_state` and `may_write`
    recurs: bool = False  # the text is likely to come back, so its plan is worth keeping
    is_dml: bool = False  # its kind is WRITE
    calls_state: bool = False  # it may call one of the STATE_FUNCTIONS
    may_write: bool = False  # a query that may call a function that is known to write
    is_legacy_alter: bool = False  # an ALTER TABLE that runs with PRAGMA legacy_alter_table
    estimated_bytes: int = 0  # with its tree and the rewritten texts of its plan

    @cached_property
    def tree(self) -> AstNode:
        """Its syntax tree, with spans in `text`; `tree.Unknown` if the grammar does not know it."""
        numbers = {each.start: each.number for each in self.placeholders.all}
        return parse_tokens(self.text, self.tokens, numbers)

    @cached_property
    def is_temporary(self) -> bool:
        """Whether it makes, changes or copies something of the TEMP database."""
        return _is_temporary(self)

    @cached_property
    def feature(self) -> Feature | None:
        """The newest SQL in it that some supported servers lack."""
        return newest_feature(self.tree, self.text)

    @cached_property
    def statistics(self) -> frozenset[str]:
        """SQLite's tables of statistics that it names."""
        if "sqlite_stat" not in self.text.lower():  # it saves a walk through a long VALUES
            return frozenset()
        return _STATISTICS.intersection(name.folded for name in self.tree.walk(tree.Name))

    @cached_property
    def is_version_independent(self) -> bool:
        """Whether every node can compile it if one can."""
        return not (self.feature or self.statistics or isinstance(self.tree, tree.Unknown))

    @cached_property
    def paddable_lists(self) -> frozenset[int]:
        """The number of the last placeholder of each IN list that `in_lists` may extend."""
        if self.placeholders.has_names or not isinstance(self.tree, tree.Query | tree.Write):
            return frozenset()
        if any(not each.alias and each.has(tree.In) for each in self.tree.walk(tree.ResultColumn)):
            return frozenset()
        numbers = set()
        for each in self.tree.walk(tree.In):
            match each.among:
                case tree.Parentheses([*_, tree.Parameter(number)]):
                    numbers.add(number)
        return frozenset(numbers)

    def variant(self, text: str) -> Statement:
        """Parse a rewritten form of this statement. It is cached only if this statement `recurs`."""
        return parse(text) if self.recurs else parse_once(text)

    def text_of(self, node: AstNode) -> str:
        """Return a node of the tree as it was written."""
        return self.text[node.start : node.stop]

    def bind(self, values: Sequence[object]) -> ParameterizedStatement:
        """Return the statement with these values, which are in the order of their numbers."""
        if are_bound(values):
            return ParameterizedStatement(self, self, [*values])  # type: ignore[list-item]
        bound = bind(values, adapt)
        if not bound.templates:
            return ParameterizedStatement(self, self, bound.values)
        text = apply_templates(self.text, self.placeholders, bound.templates)
        return ParameterizedStatement(self, self.variant(text), bound.values)

    @cached_property
    def has_returning(self) -> bool:
        """Whether it is a write with a RETURNING clause."""
        return len(self.without_returning) < len(self.text)

    def numbered(self, start: int, stop: int) -> str:
        """Return a part of the text with a number after each `?`, so that it can be repeated."""
        numbers = [
            Edit(each.start - start, each.stop - start, f"?{each.number}")
            for each in self.placeholders.all
            if start <= each.start < stop and each.text == "?"
        ]
        return splice(self.text[start:stop], numbers)


@dataclass(slots=True)
class ParameterizedStatement:
    """A statement with its values.

    `statement` has its placeholders in the form that `values` need. `original` has them as they were written, which
    shows in the names of columns.
    """

    original: Statement
    statement: Statement
    values: Sequence[Value]


def parse(sql: str) -> Statement:
    """Read the one statement in `sql`.

    Raises ProgrammingError if there are two, or a NUL character; UnicodeEncodeError for lone surrogates.
    """
    if len(sql) <= _CACHED_LENGTH:
        return _parse_cached(sql)
    statement = _long_statements.get(sql) or _long_statements.setdefault(sql, _parse(sql))
    if statement.recurs:
        _keep_alive(sql, statement)
    return statement


def split(script: str) -> list[str]:
    """Return the statements of a script, each without the blanks, comments and semicolons around it."""
    _check_text(script)
    return [_text_of(script, tokens) for tokens in _statements(script)]


def _text_of(sql: str, tokens: Sequence[Token]) -> str:
    return sql[tokens[0].start : tokens[-1].end]


def _check_text(sql: str) -> None:
    if "\0" in sql:
        raise ProgrammingError("the query contains a null character")
    if not sql.isascii():
        sql.encode()  # raises UnicodeEncodeError for lone surrogates, as the standard library's sqlite3 does


def parse_once(sql: str) -> Statement:
    """Read the one statement in `sql` without caching it, for a one-off text. Raises as `parse` does."""
    return _parse(sql, recurs=False)


def _parse(sql: str, recurs: bool = True) -> Statement:
    _check_text(sql)
    statements = _statements(sql)
    if len(statements) > 1:
        raise ProgrammingError(
            "You can only execute one statement at a time. Use executescript() for several."
        )
    if not statements:
        return Statement("", (), "", StatementKind.EMPTY, Placeholders(()), "")
    tokens = tuple(statements[0])
    text = _text_of(sql, tokens)
    if recurs and text != sql:  # a tracing comment differs each time, but the plan does not
        return parse(text)
    if offset := tokens[0].start:
        tokens = tuple(Token(token.kind, token.text, token.start - offset) for token in tokens)
    verb = _verb(tokens)
    kind = _KINDS.get(verb, StatementKind.UNKNOWN)
    lower = text.lower()  # quicker than the tokens of a long VALUES
    locking, is_query = NO_CLAUSE, kind in (StatementKind.READ, StatementKind.EXPLAIN)
    if "for" in lower and "update" in lower and (is_query or kind is StatementKind.WRITE):
        cut, locking = cut_locking_clauses(text, tokens, is_query=is_query)
        if cut != text:
            text, tokens = cut, tuple(significant(cut))
    locks = locking is not NO_CLAUSE
    head = _before_returning(text, tokens) if kind is StatementKind.WRITE else text
    is_named = any(name in lower for name in STATE_FUNCTIONS)
    calls_state = is_named and not STATE_FUNCTIONS.isdisjoint(_called(tokens))
    may_write = (
        kind is StatementKind.READ
        and "(" in text
        and any(map(is_writing_function, _called(tokens)))
    )
    parameter = TokenKind.PARAMETER  # looked up once, for a long VALUES
    placeholders = Placeholders(
        ((token.start, token.text) for token in tokens if token.kind is parameter), text
    )
    # The factors were measured with tracemalloc.
    size = 1000 + 240 * len(tokens) + 100 * len(placeholders.all) + 4 * text.__sizeof__()
    return Statement(
        text,
        tokens,
        verb,
        kind,
        placeholders,
        head,
        locks,
        locking,
        is_stateless=kind is StatementKind.READ and not (locks or calls_state or may_write),
        recurs=recurs and size <= _MAX_CACHED_BYTES,
        estimated_bytes=size,
        is_dml=kind is StatementKind.WRITE,
        calls_state=calls_state,
        may_write=may_write,
    )


_parse_cached = sized_cache(_parse)
# Even a statement that is too large to cache is parsed only once while it runs.
_long_statements: WeakValueDictionary[str, Statement] = WeakValueDictionary()


@sized_cache
def _keep_alive(sql: str, statement: Statement) -> None:
    """Keep a long statement and its text in the cache, as the key of this call."""


def _called(tokens: Sequence[Token]) -> Iterator[str]:
    """Yield what stands before each opening parenthesis, in lower case: all functions are among it."""
    return (token.name.lower() for token, following in pairwise(tokens) if following.text == "(")


def _statements(sql: str) -> list[list[Token]]:
    """Cut at semicolons, but not at those in the body of a trigger, which ends with `; END`."""
    tokens = significant(sql)
    if ";" not in sql:
        return [tokens] if tokens else []
    found: list[list[Token]] = []
    current: list[Token] = []
    for token in tokens:
        if token.text != ";":
            current.append(token)
            continue
        if _creates_trigger(current) and not _body_ended(current):
            current.append(token)
            continue
        if current:
            found.append(current)
        current = []
    if current:
        found.append(current)
    return found


def _creates_trigger(statement: Sequence[Token]) -> bool:
    head = [token.keyword for token in statement[: len(_BEFORE_TRIGGER) + 1]]
    return (
        "CREATE" in head
        and next((word for word in head if word not in _BEFORE_TRIGGER), "") == "TRIGGER"
    )


def _body_ended(statement: Sequence[Token]) -> bool:
    return len(statement) > 1 and statement[-1].keyword == "END" and statement[-2].text == ";"


def _before_returning(text: str, tokens: Sequence[Token]) -> str:
    """Return a write without its RETURNING clause. The word is reserved, so it can mean nothing else."""
    if "returning" not in text.lower():  # quicker than the tokens of a long VALUES
        return text
    starts = (token.start for token in reversed(tokens) if token.keyword == "RETURNING")
    return text[: next(starts, None)]


def _verb(tokens: Sequence[Token]) -> str:
    """Return the first keyword, or the one after a WITH clause."""
    if tokens[0].keyword != "WITH":
        return tokens[0].keyword
    depth = 0
    for token, following in pairwise(tokens):
        depth += (token.text == "(") - (token.text == ")")
        if depth == 0 and token.text == ")" and following.keyword in _KINDS:
            return following.keyword
    return ""


def _is_temporary(statement: Statement) -> bool:
    """Return whether the statement makes, changes or copies something of the TEMP database."""
    if statement.kind not in (StatementKind.WRITE, StatementKind.DDL):
        return False
    if "temp" not in statement.text.lower():  # it saves a walk through a long VALUES
        return False
    match statement.tree:
        case tree.Create(is_temporary=True):
            return True
        case tree.Unknown():  # `temp.x` may be a column, but nothing says so
            names = [fold(token.name) for token in statement.tokens]
            return not _TEMPORARY.isdisjoint(pairwise(names))
    functions = {table.name for table in statement.tree.walk(tree.TableRef) if table.arguments}
    schemas = (
        name.schema for name in statement.tree.walk(tree.ObjectName) if name not in functions
    )
    return any(schema is not None and schema.folded == "temp" for schema in schemas)
