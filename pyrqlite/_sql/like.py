"""LIKE that tells upper from lower case, as after `PRAGMA case_sensitive_like`, which would reach one connection of
one node. GLOB does the same with other signs:

    name LIKE 'a%'    becomes    name GLOB replace(replace(... 'a%', '%', '*'), '_', '?')
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._sql.identifiers import quote_text, words
from pyrqlite._sql.select import keyword_at
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, StatementKind, cached, closing, parse
from pyrqlite._sql.tokens import Token, TokenKind
from pyrqlite.errors import NotSupportedError

# What binds stronger than LIKE.
_OPERATORS = words("|| -> ->> * / % + - & | << >> < <= > >=")
_BEFORE_NAME = words("SELECT DISTINCT ALL AS BY WHERE AND OR ON WHEN THEN ELSE CASE HAVING SET")
# The signs of GLOB lose their meaning, then those of LIKE become signs of GLOB.
_SIGNS = [("[", "[[]"), ("*", "[*]"), ("?", "[?]"), ("%", "*"), ("_", "?")]


@cached
def with_case_sensitive_like(statement: Statement) -> Statement:
    """Return the statement with GLOB in place of each LIKE."""
    if statement.kind not in (StatementKind.READ, StatementKind.WRITE):
        return statement
    tokens = statement.tokens
    edits: list[Edit] = []
    for index in range(1, len(tokens) - 1):
        # SQLite also allows a column with this name, and like() is a function.
        before = tokens[index - 2 if tokens[index - 1].keyword == "NOT" else index - 1]
        is_operator = before.kind is not TokenKind.OPERATOR or before.text == ")"
        if tokens[index].keyword == "LIKE" and is_operator and before.keyword not in _BEFORE_NAME:
            edits += _edits(tokens, index)
    return parse(splice(statement.text, edits)) if edits else statement


def _edits(tokens: Sequence[Token], like: int) -> list[Edit]:
    """Return the changes for the LIKE at this index."""
    end = _end_of_pattern(tokens, like + 1)
    signs = [(quote_text(sign), quote_text(other)) for sign, other in _SIGNS]
    edits = [Edit(tokens[like].start, tokens[like].end, "GLOB")]
    if keyword_at(tokens, end) == "ESCAPE":
        if end + 1 == len(tokens) or tokens[end + 1].kind is not TokenKind.STRING:
            raise NotSupportedError(
                "with PRAGMA case_sensitive_like, ESCAPE needs a text such as '\\': write it into the statement"
            )
        edits.append(Edit(tokens[end].start, tokens[end + 1].end, ""))
        signs = _with_escape(tokens[end + 1].name, signs)
    before, after = tokens[like + 1].start, tokens[end - 1].end
    calls = "".join(f", {sign}, {other})" for sign, other in signs)
    return [*edits, Edit(before, before, "replace(" * len(signs)), Edit(after, after, calls)]


def _with_escape(escape: str, signs: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the replacements that also keep the signs after the escape character, by unused characters.

    An escape character at the end has no effect. In SQLite such a pattern fits nothing.
    """
    kept = [
        (quote_text(escape + sign), f"char({n})") for n, sign in enumerate((escape, "%", "_"), 1)
    ]
    alone = (quote_text(escape), "''")
    back = [("char(2)", "'%'"), ("char(3)", "'_'")]
    return [*kept, alone, ("char(1)", quote_text(escape)), *signs, *back]


def _end_of_pattern(tokens: Sequence[Token], index: int) -> int:
    """Return the index after the expression that begins here and binds stronger than LIKE."""
    while index < len(tokens):
        if tokens[index].text in ("-", "+", "~"):
            index += 1
            continue
        if tokens[index].keyword == "CASE":
            index = _end_of_case(tokens, index)
        elif tokens[index].text == "(":
            index = closing(tokens, index)
        index += 1
        while index < len(tokens) and tokens[index].text == ".":
            index += 2
        if index < len(tokens) and tokens[index].text == "(":
            index = closing(tokens, index) + 1
        if keyword_at(tokens, index) == "COLLATE":
            index += 2
        if index >= len(tokens) or tokens[index].text not in _OPERATORS:
            return min(index, len(tokens))
        index += 1
    return len(tokens)


def _end_of_case(tokens: Sequence[Token], index: int) -> int:
    depth = 0
    for place in range(index, len(tokens)):
        depth += {"CASE": 1, "END": -1}.get(tokens[place].keyword, 0)
        if depth == 0:
            return place
    return len(tokens) - 1
