"""Examine and complete the text of a single statement, for SQL files and dumps."""

from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.tokenizer import TokenKind


def is_complete(sql: str) -> bool:
    """Return whether `sql` ends with a semicolon outside strings, comments and trigger bodies."""
    import apsw

    return apsw.complete(sql)


def unfinished_token(statement: Statement) -> str | None:
    """Return a statement's last token if it is an unclosed string, or no token of SQLite's."""
    tokens = statement.tokens
    if tokens and tokens[-1].kind is TokenKind.ILLEGAL:
        return tokens[-1].text
    return None


def with_abort_for_fail(sql: str) -> str:
    """Put OR ABORT in place of a write's OR FAIL."""
    statement = parse_once(sql)
    tokens = statement.tokens
    word = next(
        tokens[index + 2]
        for index, token in enumerate(tokens)
        if token.keyword in ("INSERT", "UPDATE")
    )
    return f"{statement.text[: word.start]}ABORT{statement.text[word.end :]}"


def with_semicolon(sql: str) -> str:
    """Append a semicolon to DDL from `sqlite_schema`, closing any trailing comment first."""
    return next(sql + end for end in (";", "\n;", "*/;") if is_complete(sql + end))


def with_if_not_exists(sql: str) -> str:
    """Add IF NOT EXISTS to table DDL from `sqlite_schema`, where the prefix is normalized.

    >>> with_if_not_exists("CREATE TABLE t (a)")
    'CREATE TABLE IF NOT EXISTS t (a)'
    """
    return "CREATE TABLE IF NOT EXISTS" + sql.removeprefix("CREATE TABLE")
