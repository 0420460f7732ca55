"""A tokenizer that cuts SQL where SQLite cuts it.

It is a safety boundary: whatever decides by the text of a statement (its kind, its placeholders, where it
ends) decides by these tokens, never by a search for substrings.
Source of the rules: https://www.sqlite.org/src/file/src/tokenize.c
"""

from __future__ import annotations

import enum
import re
from typing import NamedTuple


class TokenKind(enum.Enum):
    """What a token is."""

    WORD = "word"  # a keyword or a bare identifier
    QUOTED = "quoted"  # "x", `x` or [x]: an identifier, or with double quotes perhaps a string
    STRING = "string"  # 'x'
    BLOB = "blob"  # x'00ff'
    NUMBER = "number"
    PARAMETER = "parameter"  # ?, ?1, :a, @a, $a
    OPERATOR = "operator"
    SPACE = "space"  # white space and comments
    ILLEGAL = "illegal"  # what SQLite calls an unrecognized token


class Token(NamedTuple):
    """One token: what it is, its text as written, and where in the SQL it starts."""

    kind: TokenKind
    text: str
    start: int

    @property
    def end(self) -> int:
        """The index after its last character."""
        return self.start + len(self.text)

    @property
    def keyword(self) -> str:
        """The word in upper case. Empty for all but bare words, and for words beyond ASCII: SQLite has no such
        keywords."""
        return self.text.upper() if self.kind is TokenKind.WORD and self.text.isascii() else ""

    @property
    def name(self) -> str:
        """The identifier or string without its quotes."""
        return unquote(self.text) if self.kind is not TokenKind.WORD else self.text


# SQLite's identifiers: letters, digits, underscore, dollar (not first) and everything beyond ASCII.
# The sets list the other characters: to compile ranges beyond ASCII would make each import slow.
_ID = r"^\x00-#%-/:-@\[-^`{-\x7f"
_ID_START = _ID + r"0-9$"

_TOKEN = re.compile(
    rf"""
    (?P<SPACE>     [ \t\n\f\r][ \t\n\v\f\r]* | \ufeff | --[^\n]* | /\*(?=.)(?:.*?\*/|.*) )
  | (?P<OPERATOR>  [(),;+*/%&~] | ->> | -> | \|\| | << | >> | <> | <= | >= | == | != | [-=<>|] | \.(?![0-9]) )
  | (?P<BLOB>      [xX]'(?:[0-9a-fA-F]{{2}})*' )
  | (?P<WORD>      (?!\ufeff)(?![xX]')[{_ID_START}][{_ID}]* )
  | (?P<STRING>    '[^']*+(?:''[^']*+)*' )
  | (?P<QUOTED>    "[^"]*+(?:""[^"]*+)*" | `(?:[^`]|``)*` | \[[^\]]*\] )
  | (?P<NUMBER>    (?: 0[xX][0-9a-fA-F]+(?:_[0-9a-fA-F]+)*
                     | (?: [0-9]+(?:_[0-9]+)*(?:\.(?:[0-9]+(?:_[0-9]+)*)?|(?!\.)) | \.[0-9]+(?:_[0-9]+)* )
                       (?:[eE][+-]?[0-9]+(?:_[0-9]+)*)? ) (?![{_ID}]) )
  | (?P<PARAMETER> \?[0-9]* | [:@$\#](?:::)*[{_ID}](?:[{_ID}]|::)*(?:\([^)\s]*\))? )
  | (?P<ILLEGAL>   (?:[0-9.](?:[{_ID}]|\.)+ | .) )
    """,
    re.VERBOSE | re.DOTALL,
)
_KINDS: dict[str | None, TokenKind] = {kind.name: kind for kind in TokenKind}


def significant(sql: str) -> list[Token]:
    """Return the tokens of `sql` without spaces and comments."""
    new = tuple.__new__  # twice as quick as Token(), which counts in a long VALUES
    return [
        new(Token, (_KINDS[kind], match[0], match.start()))
        for match in _TOKEN.finditer(sql)
        if (kind := match.lastgroup) != "SPACE"
    ]


def unquote(text: str) -> str:
    """Return the identifier or string inside quotes of any of SQLite's styles; a bare word as it is."""
    quote = text[:1]
    if quote == "[":
        return text[1:-1]
    if quote in "\"'`" and quote:
        return text[1:-1].replace(quote * 2, quote)
    return text
