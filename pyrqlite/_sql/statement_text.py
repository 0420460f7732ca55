"""Examine and complete the text of a single statement, for SQL files, dumps and profiles."""

import re
from contextlib import closing

from pyrqlite._runtime.cache import sized_cache
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.tokenizer import TokenKind, significant
from pyrqlite.errors import Error

SYNTAX_ERRORS = ("near ", "unrecognized token", "incomplete input", "all VALUES must have")
_MAY_TAKE_EFFECT = re.compile("PRAGMA|EXPLAIN", re.IGNORECASE)
# SQLite looks a few tokens ahead, so an error this close to a cut may be due to the cut.
_CUT_MARGIN = 100
_MAX_NORMALIZED = 20_000  # characters; a script can have many megabytes
# A string that is cut, or was never closed, is an illegal token.
_VALUES = (TokenKind.STRING, TokenKind.BLOB, TokenKind.NUMBER, TokenKind.ILLEGAL)
_LIST = re.compile(r"\?(?:(?:, ?|\), ?\()\?)++")


def syntax_error(sql: str, *, is_cut: bool = False) -> str | None:
    """Return the syntax error that SQLite finds in a statement, which costs little memory.

    If `is_cut`, `sql` is only the beginning of the statement.

    >>> syntax_error("id,name"), syntax_error("DELETE FROM missing")
    ('near "id": syntax error', None)
    """
    import apsw

    if _MAY_TAKE_EFFECT.match(sql):  # SQLite applies a PRAGMA while it compiles it
        return None

    with closing(apsw.Connection(":memory:")) as empty:
        try:
            empty.execute(sql, explain=1).close()
        except apsw.BindingsError:
            return None
        except apsw.SQLError as error:
            message = str(error)
            offset = getattr(error, "error_offset", -1)  # the stubs of apsw lack it
        else:
            return None

    if is_cut and not 0 <= offset < len(sql.encode()) - len(message.encode()) - _CUT_MARGIN:
        return None
    return message.splitlines()[0][:200] if message.startswith(SYNTAX_ERRORS) else None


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


@sized_cache
def normalize(sql: str) -> str:
    """Replace literals with placeholders, shorten lists, and drop comments and savepoint names.

    >>> normalize("SELECT a  FROM t WHERE b = 'secret' AND c IN (1, 2, 3) -- for Ann")
    'SELECT a FROM t WHERE b = ? AND c IN (?, ...)'
    """
    tokens = significant(_LIST.sub("?,?", sql)[:_MAX_NORMALIZED])
    is_script = any(token.text == ";" for token in tokens[:-1])
    if tokens and not is_script and tokens[0].keyword in ("SAVEPOINT", "RELEASE", "ROLLBACK"):
        return tokens[0].keyword  # frameworks generate a new name each time

    parts: list[str] = []
    end = 0
    for token in tokens:
        if parts and token.start > end:
            parts.append(" ")
        parts.append("?" if token.kind in _VALUES else token.text)
        end = token.end
    return _LIST.sub("?, ...", "".join(parts))


@sized_cache
def verb_of(normalized: str) -> str:
    """Return the verb of a `normalize` result, which is short even if the statement is huge."""
    try:
        return parse_once(normalized).verb
    except Error, UnicodeError:  # a script, or not a statement
        return ""
