"""Minify the driver's own SQL so that indentation and comments do not enlarge requests."""

from pyrqlite._sql.tokenizer import significant


def one_line(sql: str) -> str:
    """Remove comments, line breaks and indentation. Quoted names and strings are preserved.

    >>> one_line('''
    ...     SELECT id  -- the primary key
    ...     FROM users
    ... ''')
    'SELECT id FROM users'
    """
    fragments: list[str] = []
    end = 0
    for token in significant(sql):
        follows_gap = bool(fragments) and token.start > end
        if follows_gap and fragments[-1] != "(" and token.text != ")":
            fragments.append(" ")
        fragments.append(token.text)
        end = token.end
    return "".join(fragments)
