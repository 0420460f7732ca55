"""The entry points of the parser, and the grammar of transaction control, PRAGMA and other short statements.

A syntax error is never raised. The result is then a `tree.Unknown` with the words of the statement, because the
server may have a newer SQLite that accepts it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from pyrqlite._sql import tree
from pyrqlite._sql.grammar.ddl import DDLRules
from pyrqlite._sql.grammar.token_reader import UnknownSyntaxError
from pyrqlite._sql.tokenizer import Token, TokenKind, significant

N = TypeVar("N", bound=tree.AstNode)


def parse_tokens(text: str, tokens: Sequence[Token], numbers: Mapping[int, int]) -> tree.AstNode:
    """Return the tree of one statement; `tree.Unknown` if the grammar does not know it.

    `numbers` has the number of each placeholder by its start in the text.
    """
    parser = Parser(text, tokens, numbers)
    try:
        return parser.statement()
    except UnknownSyntaxError as error:
        return parser.unknown(str(error))
    except RecursionError:
        return parser.unknown("parser stack overflow")


def parse_definition(sql: str, kind: type[N]) -> N | tree.Unknown:
    """Return the tree of a text in `sqlite_schema`; `tree.Unknown` unless it is of this class."""
    tokens = significant(sql)
    # A stored placeholder has no value. Only old versions of SQLite have allowed one.
    found = parse_tokens(sql, tokens, defaultdict(int))
    if isinstance(found, kind):
        return found
    return Parser(sql, tokens, {}).unknown("malformed database schema")


def parse_default(sql: str) -> tree.Expression | tree.Unknown:
    """Return the tree of a DEFAULT as `PRAGMA table_info` gives it: without the parentheses around it."""
    tokens = significant(sql)
    parser = Parser(sql, tokens, defaultdict(int))
    with suppress(UnknownSyntaxError, RecursionError):
        found = parser.default_value() if len(tokens) == 1 else parser.expression()
        if not parser.peek():
            return found
    return parser.unknown("malformed database schema")


class Parser(DDLRules):
    """Reads any statement."""

    def statement(self) -> tree.AstNode:
        first = self.position
        if self.peek() in ("WITH", "SELECT", "VALUES", "INSERT", "REPLACE", "UPDATE", "DELETE"):
            found: tree.AstNode = self.query_or_write()
        else:
            found = self.span(first, self._transaction_control() or self._other())
        if self.peek():
            raise self.error()
        return found

    def unknown(self, reason: str) -> tree.Unknown:
        """Return a `tree.Unknown` with the words of the whole statement. `reason` says why parsing failed."""
        keywords: dict[str, int] = {}
        into, depth = None, 0
        self.position = 0
        while word := self.peek():
            token = self.advance()
            depth += (word == "(") - (word == ")")
            if depth == 0 and token.keyword:
                keywords.setdefault(word, token.start)
            if word == "INTO" and into is None and self.is_name():
                if self.peek(1) == ".":
                    self.position += 2
                into = self.name().folded if self.is_name() else None
        self.position = 0
        return self.span(0, tree.Unknown(reason, self.remaining_names(), keywords, into))

    def _other(self) -> tree.AstNode:
        if verb := self.accept("ANALYZE", "REINDEX", "VACUUM"):
            name = self.object_name() if self.is_name() else None
            return tree.Maintenance(verb, name, self.clause("INTO"))
        if verb := self.accept("ATTACH", "DETACH"):
            self.accept("DATABASE")
            operands = [self.expression(), self.clause("AS"), self.clause("KEY")]
            return tree.Attachment(verb, [*filter(None, operands)])
        match self.expect("CREATE", "DROP", "ALTER", "PRAGMA", "EXPLAIN"):
            case "CREATE":
                return self.create()
            case "DROP":
                return self.drop()
            case "ALTER":
                return self.alter()
            case "PRAGMA":
                return self._pragma()
        self.phrase("QUERY", "PLAN")
        return tree.Explain(self.statement())

    def _transaction_control(self) -> tree.AstNode | None:
        # The server never sees these statements, so here the grammar takes no more than SQLite.
        match self.accept("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"):
            case "BEGIN":
                behavior = self.accept("DEFERRED", "IMMEDIATE", "EXCLUSIVE") or "DEFERRED"
                self._transaction_name()
                return tree.Begin(behavior)
            case "COMMIT" | "END":
                self._transaction_name()
                return tree.Commit()
            case "ROLLBACK":
                self._transaction_name()
                return tree.Rollback(self._savepoint_name() if self.accept("TO") else None)
            case "SAVEPOINT":
                return tree.Savepoint(self.name())
            case "RELEASE":
                return tree.Release(self._savepoint_name())
        return None

    def _transaction_name(self) -> None:
        if self.accept("TRANSACTION") and self.is_name():
            self.name()  # SQLite ignores it

    def _savepoint_name(self) -> tree.Name:
        self.accept("SAVEPOINT")
        return self.name()

    def _pragma(self) -> tree.Pragma:
        name = self.object_name()
        if self.peek() == "(":
            return tree.Pragma(name, self.enclosed(self._pragma_argument))
        return tree.Pragma(name, self._pragma_argument() if self.accept("=", "==") else None)

    def _pragma_argument(self) -> str:
        if self.is_name() or self.peek() in ("ON", "DELETE", "DEFAULT"):
            return self.advance().name
        sign = self.accept("+", "-").lstrip("+")
        if self.tokens[self.position].kind is not TokenKind.NUMBER:
            raise self.error()
        return sign + self.advance().text
