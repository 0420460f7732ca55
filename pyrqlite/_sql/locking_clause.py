"""Cut `FOR [NO KEY] UPDATE [OF table, ...] [SKIP LOCKED | NOWAIT]` out of a statement: SQLite does not know it.

As in PostgreSQL, the clause stands at the end of a query, or before its LIMIT.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite._sql.tokenizer import Token, TokenKind

SKIP_LOCKED, NOWAIT = "SKIP LOCKED", "NOWAIT"


class LockingClause(NamedTuple):
    """What a query locks. The default stands for a query without the clause."""

    text: str = ""  # as it was written, after a blank
    tables: tuple[str, ...] = ()  # the folded names or aliases after OF
    wait_policy: str = ""  # SKIP_LOCKED or NOWAIT; empty if it waits


NO_CLAUSE = LockingClause()


def cut_locking_clauses(
    text: str, tokens: Sequence[Token], *, is_query: bool
) -> tuple[str, LockingClause]:
    """Return the text without these clauses, and that of the outermost query. Those of subqueries are dropped."""
    edits, outer, depth = [], NO_CLAUSE, 0
    for start, token in enumerate(tokens):
        depth += (token.text == "(") - (token.text == ")")
        is_allowed = depth or (is_query and outer is NO_CLAUSE)
        if is_allowed and token.keyword == "FOR" and (found := _clause_at(text, tokens, start)):
            clause, stop = found
            edits.append(Edit(tokens[start - 1].end, stop, ""))
            outer = outer if depth else clause
    return splice(text, edits), outer


def _clause_at(text: str, tokens: Sequence[Token], start: int) -> tuple[LockingClause, int] | None:
    """Return the clause that begins at this token, and its end in the text; None if there is none."""
    place = start

    def accept(phrase: str) -> bool:
        nonlocal place
        words = phrase.split()
        if [each.keyword or each.text for each in tokens[place : place + len(words)]] != words:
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
    wait_policy = next(filter(accept, (SKIP_LOCKED, NOWAIT)), "")
    stop = tokens[place - 1].end
    if place < len(tokens) and not (accept(")") or accept("LIMIT")):
        return None
    return LockingClause(f" {text[tokens[start].start : stop]}", tuple(tables), wait_policy), stop
