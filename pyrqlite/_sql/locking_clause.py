"""Parse and remove `FOR [NO KEY] UPDATE [OF table, ...] [SKIP LOCKED | NOWAIT]`.

SQLite does not support this clause, so the driver implements it. As in PostgreSQL, it can appear at
the end of a query or before LIMIT.

>>> from pyrqlite._sql.tokenizer import significant
>>> sql = "SELECT id FROM jobs LIMIT 1 FOR UPDATE SKIP LOCKED"
>>> text, clause = cut_locking_clauses(sql, significant(sql), is_query=True)
>>> text, clause.wait_policy
('SELECT id FROM jobs LIMIT 1', 'SKIP LOCKED')
"""

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite._sql.tokenizer import Token, TokenKind

SKIP_LOCKED = "SKIP LOCKED"
NOWAIT = "NOWAIT"
# In an OF list, this stands for all rows of every table that the statement reads.
ALL_TABLES = "_pyrqlite_all"


class LockingClause(NamedTuple):
    """A parsed FOR UPDATE clause. The default values represent a query without the clause."""

    text: str = ""  # the original SQL, with a leading space
    tables: tuple[str, ...] = ()  # the folded names or aliases after OF
    wait_policy: str = ""  # SKIP_LOCKED, NOWAIT, or "" to wait for locks
    is_nested: bool = False  # it stands for the clauses of subqueries
    # If the statement's only clause is a subquery's: that clause, and an offset in the subquery.
    subquery_text: str = ""
    subquery_offset: int = 0
    statement_text: str = ""  # the whole statement, with its clauses in their places


NO_CLAUSE = LockingClause()


def cut_locking_clauses(
    text: str, tokens: Sequence[Token], *, is_query: bool
) -> tuple[str, LockingClause]:
    """Remove all locking clauses. Return the remaining SQL and a clause for the whole statement.

    The text of that clause can follow any rewritten form of the SQL. For a subquery, it names
    `ALL_TABLES`.
    """
    edits = []
    outer = NO_CLAUSE
    inner = NO_CLAUSE
    offset = 0
    depth = 0
    for start, token in enumerate(tokens):
        if token.text == "(":
            depth += 1
        elif token.text == ")":
            depth -= 1

        is_allowed = depth != 0 or outer is NO_CLAUSE
        if not is_allowed or token.keyword != "FOR":
            continue
        parsed = _clause_at(text, tokens, start)
        if parsed is None:
            continue

        clause, stop = parsed
        if depth != 0:
            inner = clause
            offset = tokens[start - 1].start
        elif is_query or clause.is_nested:
            outer = clause
        else:
            continue
        edits.append(Edit(tokens[start - 1].end, stop, ""))

    if inner is not NO_CLAUSE:
        policy = outer.wait_policy or inner.wait_policy
        outer = LockingClause(f" FOR UPDATE OF {ALL_TABLES} {policy}", (ALL_TABLES,), policy, True)
        if len(edits) == 1:
            outer = outer._replace(subquery_text=inner.text, subquery_offset=offset)
    if edits:
        outer = outer._replace(statement_text=text)
    return splice(text, edits), outer


def _clause_at(text: str, tokens: Sequence[Token], start: int) -> tuple[LockingClause, int] | None:
    """Return the locking clause at token index `start` and its end offset, or None."""
    place = start

    def accept(phrase: str) -> bool:
        nonlocal place
        words = phrase.split()
        upcoming = tokens[place : place + len(words)]
        if [token.keyword or token.text for token in upcoming] != words:
            return False
        place += len(words)
        return True

    if not (accept("FOR UPDATE") or accept("FOR NO KEY UPDATE")):
        return None

    tables: list[str] = []
    while accept("," if tables else "OF"):
        if place == len(tokens) or tokens[place].kind not in (TokenKind.WORD, TokenKind.QUOTED):
            return None
        tables.append(fold(tokens[place].name))
        place += 1

    wait_policy = ""
    if accept(SKIP_LOCKED):
        wait_policy = SKIP_LOCKED
    elif accept(NOWAIT):
        wait_policy = NOWAIT

    stop = tokens[place - 1].end
    if place < len(tokens) and not (accept(")") or accept("LIMIT")):
        return None

    written = text[tokens[start].start : stop]
    return LockingClause(f" {written}", tuple(tables), wait_policy, ALL_TABLES in tables), stop
