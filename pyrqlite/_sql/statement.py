"""What a statement is: its kind, its verb, its clauses and its placeholders, read from its tokens."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache, wraps
from itertools import pairwise
from typing import Any, Concatenate, ParamSpec, TypeVar

from pyrqlite._sql.grammar.statements import parse_tokens
from pyrqlite._sql.parameters import Placeholders, apply_templates, bind
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.tokens import Token, TokenKind, significant
from pyrqlite._sql.tree import Node
from pyrqlite.errors import ProgrammingError
from pyrqlite.types import Value, adapt

P = ParamSpec("P")
T = TypeVar("T")


class StatementKind(enum.Enum):
    """How a statement has to be treated."""

    EMPTY = "empty"
    READ = "read"  # SELECT, VALUES
    WRITE = "write"  # INSERT, REPLACE, UPDATE, DELETE
    DEFINITION = "definition"  # CREATE, DROP, ALTER
    MAINTENANCE = "maintenance"  # ANALYZE, REINDEX, VACUUM
    PRAGMA = "pragma"
    EXPLAIN = "explain"
    CONTROL = "control"  # BEGIN, COMMIT, END, ROLLBACK, SAVEPOINT, RELEASE
    ATTACHMENT = "attachment"  # ATTACH, DETACH
    UNKNOWN = "unknown"  # not SQL as SQLite knows it: the server says what is wrong


_KINDS = {
    **dict.fromkeys(("SELECT", "VALUES"), StatementKind.READ),
    **dict.fromkeys(("INSERT", "REPLACE", "UPDATE", "DELETE"), StatementKind.WRITE),
    **dict.fromkeys(("CREATE", "DROP", "ALTER"), StatementKind.DEFINITION),
    **dict.fromkeys(("ANALYZE", "REINDEX", "VACUUM"), StatementKind.MAINTENANCE),
    "PRAGMA": StatementKind.PRAGMA,
    "EXPLAIN": StatementKind.EXPLAIN,
    **dict.fromkeys(
        ("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"), StatementKind.CONTROL
    ),
    **dict.fromkeys(("ATTACH", "DETACH"), StatementKind.ATTACHMENT),
}
COMPOUND = frozenset({"UNION", "EXCEPT", "INTERSECT"})
# The results of these functions depend on what a connection has done before.
STATE_FUNCTIONS = frozenset({"last_insert_rowid", "changes", "total_changes"})
_BEFORE_TRIGGER = ("EXPLAIN", "QUERY", "PLAN", "CREATE", "TEMP", "TEMPORARY")
# Longer texts (a VALUES of thousands of rows) are parsed anew: they seldom come back, and would fill the cache.
_CACHED_LENGTH = 16_384


@dataclass(frozen=True, eq=False)  # compared by identity: parse() gives one object for one text
class Statement:
    """One SQL statement, without the blanks, comments and semicolons around it.

    `tokens` leave out spaces and comments and count their places from the start of `text`; `main` is the
    index of the verb among them (after a WITH clause, if there is one). `locks` says that FOR UPDATE, which
    SQLite does not know, was at the end. A query `is_stateless` if it has neither that nor one of the
    STATE_FUNCTIONS: any connection of the server can run it as it is.
    """

    text: str
    tokens: tuple[Token, ...]
    main: int
    verb: str
    kind: StatementKind
    placeholders: Placeholders
    returning: int | None
    locks: bool = False
    is_stateless: bool = False
    memo: dict[Any, Any] = field(default_factory=dict, repr=False)

    @cached_property
    def tree(self) -> Node:
        """Its syntax tree, with spans in `text`; `tree.Unknown` if the grammar does not know it."""
        numbers = {each.start: each.number for each in self.placeholders.all}
        return parse_tokens(self.text, self.tokens, numbers)

    def text_of(self, node: Node) -> str:
        """Return a node of the tree as it was written."""
        return self.text[node.start : node.stop]

    def bind(self, values: Sequence[object]) -> Query:
        """Return the statement with these values, which are in the order of their numbers."""
        bound = bind(values, adapt)
        if not bound.templates:
            return Query(self, self, bound.values)
        text = apply_templates(self.text, self.placeholders, bound.templates)
        return Query(self, parse_once(text), bound.values)

    @property
    def has_returning(self) -> bool:
        """Whether it is a write with a RETURNING clause."""
        return self.returning is not None

    @property
    def without_returning(self) -> str:
        """The text before RETURNING; all of it if there is none."""
        if self.returning is None:
            return self.text
        return self.text[: self.tokens[self.returning].start]

    def numbered(self, start: int, stop: int) -> str:
        """Return a part of the text with a number after each `?`, so that it can be repeated."""
        numbers = [
            Edit(each.start - start, each.stop - start, f"?{each.number}")
            for each in self.placeholders.all
            if start <= each.start < stop and each.text == "?"
        ]
        return splice(self.text[start:stop], numbers)

    def top_level(self, start: int | None = None) -> Iterator[tuple[int, Token]]:
        """Yield the tokens outside all parentheses, with their indexes, from `start` (default: after the verb)."""
        return at_depth_zero(self.tokens, self.main + 1 if start is None else start)

    def find(self, *keywords: str, start: int | None = None) -> int | None:
        """Return the index of the first of these keywords outside parentheses, or None."""
        for index, token in self.top_level(start):
            if token.keyword in keywords:
                return index
        return None

    @property
    def is_compound(self) -> bool:
        """Whether this is a query with UNION, EXCEPT or INTERSECT at its top, or a VALUES."""
        return self.kind is StatementKind.READ and (
            self.verb == "VALUES" or self.find(*COMPOUND) is not None
        )


@dataclass(slots=True)
class Query:
    """A statement with its values.

    `statement` has its placeholders in the form that `values` need. `original` has them as they were written, which
    shows in the names of columns.
    """

    original: Statement
    statement: Statement
    values: Sequence[Value]


def cached(
    function: Callable[Concatenate[Statement, P], T],
) -> Callable[Concatenate[Statement, P], T]:
    """Cache what a function returns for a statement as long as the statement itself is cached."""

    @wraps(function)
    def wrapper(statement: Statement, /, *args: P.args, **kwargs: P.kwargs) -> T:
        key: object = (function, args, tuple(kwargs.items())) if args or kwargs else function
        try:
            return statement.memo[key]  # type: ignore[no-any-return]
        except KeyError:
            value = statement.memo[key] = function(statement, *args, **kwargs)
            return value

    return wrapper


def at_depth_zero(tokens: Sequence[Token], start: int) -> Iterator[tuple[int, Token]]:
    """Yield the tokens from `start` to the end of its group, without those in inner parentheses."""
    depth = 0
    for index in range(start, len(tokens)):
        token = tokens[index]
        if token.text == ")":
            depth -= 1
            if depth < 0:
                return
        if depth == 0:
            yield index, token
        if token.text == "(":
            depth += 1


def closing(tokens: Sequence[Token], opening: int) -> int:
    """Return the index of the parenthesis that closes the one at `opening`; len(tokens) if none does."""
    depth = 0
    for index in range(opening, len(tokens)):
        if tokens[index].text == "(":
            depth += 1
        elif tokens[index].text == ")":
            depth -= 1
            if depth == 0:
                return index
    return len(tokens)


def parse(sql: str) -> Statement:
    """Read the one statement in `sql`.

    Raises ProgrammingError if there are two, or a NUL character; UnicodeEncodeError for lone surrogates.
    """
    if len(sql) <= _CACHED_LENGTH:
        return _parse_cached(sql)
    return parse_once(sql)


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
    """Do the same as `parse`, for a text that will not come back."""
    _check_text(sql)
    statements = _statements(sql)
    if len(statements) > 1:
        raise ProgrammingError(
            "You can only execute one statement at a time. Use executescript() for several."
        )
    if not statements:
        return Statement("", (), 0, "", StatementKind.EMPTY, Placeholders(()), None)
    tokens = tuple(statements[0])
    if offset := tokens[0].start:
        tokens = tuple(Token(token.kind, token.text, token.start - offset) for token in tokens)
    text = _text_of(sql, statements[0])
    main = _main(tokens)
    verb = tokens[main].keyword if main < len(tokens) else ""
    kind = _KINDS.get(verb, StatementKind.UNKNOWN)
    locks = kind in (StatementKind.READ, StatementKind.EXPLAIN) and [
        token.keyword for token in tokens[-2:]
    ] == ["FOR", "UPDATE"]
    if locks:
        tokens = tokens[:-2]
        text = text[: tokens[-1].end]
    returning = None
    if kind is StatementKind.WRITE:
        for index, token in at_depth_zero(tokens, main + 1):
            if token.keyword == "RETURNING":
                returning = index
                break
    is_stateless = (
        kind is StatementKind.READ and not locks and STATE_FUNCTIONS.isdisjoint(_called(tokens))
    )
    parameter = TokenKind.PARAMETER  # looked up once, for a long VALUES
    placeholders = Placeholders(
        (token.start, token.text) for token in tokens if token.kind is parameter
    )
    return Statement(text, tokens, main, verb, kind, placeholders, returning, locks, is_stateless)


_parse_cached = lru_cache(maxsize=1024)(parse_once)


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


def _main(tokens: Sequence[Token]) -> int:
    """Return the index of the verb: the first token, or the one after a WITH clause."""
    if tokens[0].keyword != "WITH":
        return 0
    verbs = (
        index
        for index, token in at_depth_zero(tokens, 1)
        if tokens[index - 1].text == ")" and token.keyword in _KINDS
    )
    return next(verbs, len(tokens))
