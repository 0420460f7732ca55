"""Shorten the driver's own SQL, so that it can be indented and commented in the source at no cost in requests."""

from __future__ import annotations

from pyrqlite._sql.tokenizer import significant


def one_line(sql: str) -> str:
    """Return SQL without its comments, line breaks and indentation. Quoted names and texts stay as they are."""
    fragments: list[str] = []
    end = 0
    for token in significant(sql):
        if fragments and token.start > end and fragments[-1] != "(" and token.text != ")":
            fragments.append(" ")
        fragments.append(token.text)
        end = token.end
    return "".join(fragments)
