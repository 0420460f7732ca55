"""Names and keywords: how SQLite compares names, and which words are not names."""

from __future__ import annotations

import re

from pyrqlite._sql.tokens import Token, TokenKind

_UPPER = re.compile("[A-Z]+")


def fold(name: str) -> str:
    """Return `name` in the form in which SQLite compares names: only ASCII letters have two cases."""
    if name.isascii():
        return name.lower()
    return _UPPER.sub(lambda match: match.group().lower(), name)


def quote_name(name: str) -> str:
    """Return `name` as a quoted SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def quote_text(text: str) -> str:
    """Return `text` as an SQL string literal. SQL text cannot contain a NUL: the caller binds such values."""
    return "'" + text.replace("'", "''") + "'"


def words(text: str) -> frozenset[str]:
    """Return the words of `text` as a set."""
    return frozenset(text.split())


# SQLite takes its other keywords for a name wherever a name can be, and they mean nothing else there.
_NOT_NAMES = words(
    """
    ABORT ADD ALL ALTER ANALYZE AND AS ASC ATTACH AUTOINCREMENT BEGIN BETWEEN BY CASE CAST CHECK COLLATE
    COMMIT CONSTRAINT CREATE CROSS CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP DEFAULT DEFERRABLE DELETE
    DESC DETACH DISTINCT DO DROP ELSE END ESCAPE EXCEPT EXCLUDE EXCLUSIVE EXISTS EXPLAIN FAIL FALSE
    FILTER FOREIGN FROM FULL GLOB GROUP HAVING IN INDEX INDEXED INITIALLY INNER INSERT INSTEAD INTERSECT
    INTO IS ISNULL JOIN LEFT LIKE LIMIT MATCH MATERIALIZED NATURAL NOT NOTHING NOTNULL NULL NULLS OFFSET
    ON OR ORDER OUTER OVER PRAGMA PRIMARY RAISE RECURSIVE REFERENCES REGEXP REINDEX RETURNING RIGHT
    ROLLBACK SAVEPOINT SELECT SET TABLE TEMPORARY THEN TO TRANSACTION TRUE UNBOUNDED UNION UNIQUE UPDATE
    USING VACUUM VALUES VIRTUAL WHEN WHERE WINDOW WITH WITHOUT
    """
)


def is_name(token: Token) -> bool:
    """Return whether the token is an identifier, if one can be in its place. A string in double quotes counts."""
    if token.kind is TokenKind.WORD:
        return token.keyword not in _NOT_NAMES
    return token.kind is TokenKind.QUOTED


# After these words an expression or a name begins: no operand ends with them.
_BEFORE_OPERAND = words(
    """
    ALL AND AS BETWEEN BY CASE COLLATE CROSS DELETE DISTINCT ELSE ESCAPE EXCEPT EXISTS FILTER FROM GLOB
    GROUP HAVING IN INSERT INTERSECT INTO IS JOIN LIKE LIMIT MATCH NOT OFFSET ON OR ORDER OVER RECURSIVE
    REGEXP RETURNING SELECT SET THEN UNION UPDATE USING VALUES WHEN WHERE WITH
    """
)


def ends_operand(token: Token) -> bool:
    """Return whether an operand of an expression can end with this token."""
    if token.kind is TokenKind.WORD:
        return token.keyword not in _BEFORE_OPERAND
    return token.text == ")" or token.kind not in (
        TokenKind.OPERATOR,
        TokenKind.SPACE,
        TokenKind.ILLEGAL,
    )
