"""The base of the parser: read tokens in order, and tell names from keywords as SQLite does.

Most of SQLite's keywords are also valid names. A parser that reserved them all would fail on a column `key`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, words
from pyrqlite._sql.tokenizer import Token, TokenKind

T = TypeVar("T")
N = TypeVar("N", bound=tree.AstNode)

# Any other keyword is a name wherever the keyword does not fit.
_RESERVED = words(
    """
    ADD ALL ALTER AND AS AUTOINCREMENT BETWEEN CASE CHECK COLLATE COMMIT CONSTRAINT CREATE DEFAULT
    DEFERRABLE DELETE DISTINCT DROP ELSE ESCAPE EXCEPT EXISTS FOREIGN FROM GROUP HAVING IN INDEX INSERT
    INTERSECT INTO IS ISNULL JOIN LIMIT NOT NOTHING NOTNULL NULL ON OR ORDER PRIMARY REFERENCES RETURNING
    SELECT SET TABLE THEN TO TRANSACTION UNION UNIQUE UPDATE USING VALUES WHEN WHERE
    """
)
JOIN_WORDS = ("NATURAL", "LEFT", "RIGHT", "FULL", "OUTER", "INNER", "CROSS")
_NAME_KINDS = (TokenKind.WORD, TokenKind.QUOTED, TokenKind.STRING)
# No rule looks further ahead than this.
_END = [Token(TokenKind.ILLEGAL, "", 0)] * 4


class UnknownSyntaxError(Exception):
    """No rule fits the next token."""


class TokenReader:
    """A position in the tokens of one statement. `numbers` has the number of each placeholder by its start."""

    def __init__(self, text: str, tokens: Sequence[Token], numbers: Mapping[int, int]) -> None:
        self.text = text
        self.numbers = numbers
        self.tokens = [*tokens, *_END]
        # What rules compare. Quotes are kept, so only a bare word can equal a keyword.
        self.words = [word.upper() if word.isascii() else word for _, word, _ in self.tokens]
        self.position = 0

    def peek(self, ahead: int = 0) -> str:
        """Return the text of a token without reading it: in upper case, nothing after the end."""
        return self.words[self.position + ahead]

    def advance(self) -> Token:
        """Read any token."""
        token = self.tokens[self.position]
        if not token.text:
            raise self.error()
        self.position += 1
        return token

    def accept(self, *choices: str) -> str:
        """Read the next token if it is one of these, and return it; else an empty text."""
        word = self.words[self.position]
        if word not in choices:
            return ""
        self.position += 1
        return word

    def expect(self, *choices: str) -> str:
        """Read one of these tokens."""
        word = self.accept(*choices)
        if not word:
            raise self.error()
        return word

    def phrase(self, *phrase: str) -> bool:
        """Read these tokens if all of them follow, and return whether they do."""
        stop = self.position + len(phrase)
        if tuple(self.words[self.position : stop]) != phrase:
            return False
        self.position = stop
        return True

    def error(self) -> UnknownSyntaxError:
        """Return the error for the next token, in SQLite's words."""
        text = self.tokens[self.position].text
        return UnknownSyntaxError(f'near "{text}": syntax error' if text else "incomplete input")

    def span(self, first: int, node: N) -> N:
        """Give a node the span from the token at `first` to the last one that was read."""
        last = self.tokens[self.position - 1]
        node.start, node.stop = self.tokens[first].start, last.start + len(last.text)
        return node

    def list_of(self, rule: Callable[[], T]) -> list[T]:
        """Read one or more items by `rule`, separated by commas."""
        found = [rule()]
        while self.words[self.position] == ",":
            self.position += 1
            found.append(rule())
        return found

    def enclosed(self, rule: Callable[[], T]) -> T:
        """Read an item in parentheses by `rule`."""
        self.expect("(")
        found = rule()
        self.expect(")")
        return found

    # Names

    def is_name(self, ahead: int = 0) -> bool:
        """Return whether a token can be a name. Where only a name fits, a text in single quotes is one."""
        index = self.position + ahead
        return self.tokens[index].kind in _NAME_KINDS and self.words[index] not in _RESERVED

    def is_plain_name(self) -> bool:
        """Return whether the next token can be an alias without AS, or a word of a type."""
        word = self.peek()
        if word == "WINDOW":
            return not (self.is_name(1) and self.peek(2) == "AS")
        return self.is_name() and word not in JOIN_WORDS and word != "INDEXED"

    def name(self) -> tree.Name:
        if not self.is_name():
            raise self.error()
        return _name_of(self.advance())

    def name_list(self) -> tree.NameList:
        first = self.position
        return self.span(first, tree.NameList(self.enclosed(lambda: self.list_of(self.name))))

    def optional_name_list(self) -> tree.NameList | None:
        return self.name_list() if self.peek() == "(" else None

    def object_name(self) -> tree.ObjectName:
        first, schema, name = self.position, None, self.name()
        if self.accept("."):
            schema, name = name, self.name()
        return self.span(first, tree.ObjectName(schema, name))

    def remaining_names(self) -> list[tree.Name]:
        """Read all tokens that are left, and return the words and texts among them."""
        rest = self.tokens[self.position : -len(_END)]
        self.position += len(rest)
        return [_name_of(token) for token in rest if token.kind in _NAME_KINDS]


def _name_of(token: Token) -> tree.Name:
    text = token.name
    name = tree.Name(text, fold(text), "" if token.kind is TokenKind.WORD else token.text[0])
    name.start, name.stop = token.start, token.end
    return name
