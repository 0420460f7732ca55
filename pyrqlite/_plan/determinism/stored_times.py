"""A row may have the text 'now'. If a write passes it to a date function, each node would read its own clock.

So the driver adds a test, and `freeze` puts the client's time into it:

    date(at)
    date(CASE WHEN <at means now> THEN strftime('%Y-%m-%d %H:%M:%fZ') ELSE at END)
"""

from __future__ import annotations

from pyrqlite._plan.determinism.calls import Places
from pyrqlite._sql.functions import (
    Meaning,
    find_all_calls,
    may_have_calls,
)
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, written_table
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, StatementKind, parse_once
from pyrqlite._sql.tokens import TokenKind

# printf stops at a NUL, as date functions do. The dot keeps `freeze` from taking these texts for times.
_TEST = (
    "CASE WHEN printf('%s.', lower({})) IN ('now.', 'subsec.', 'subsecond.') "
    "THEN strftime('%Y-%m-%d %H:%M:%fZ') ELSE {} END"
)


def replace_stored_now(statement: Statement, schema: Schema) -> Statement:
    """Return a write with the test around each time that comes from columns."""
    if statement.kind is not StatementKind.WRITE or not may_have_calls(statement.text):
        return statement
    tokens = statement.tokens[: statement.returning]  # what it returns is not stored
    if any(token.kind is TokenKind.QUOTED and "(" in token.text for token in tokens):
        return statement  # it may name a column of a subquery by its expression
    table = written_table(statement, schema)
    indexes = () if table is None else table.indexes
    edits = []
    for call in find_all_calls(tokens, None, Places(statement).names):
        for time in call.times:
            part = tokens[time.start : time.stop]
            is_column = time.has_columns or (
                part[-1].kind is TokenKind.QUOTED and time.meaning() is Meaning.OTHER
            )
            # SQLite finds an index by its expression, and keeps 'now' out of it.
            words = {call.name, fold(part[-1].name)}
            is_indexed = any(index.can_refuse_values and words <= index.words for index in indexes)
            has_inner_time = any(inner.times for inner in find_all_calls(part))
            if is_column and not is_indexed and not has_inner_time:
                edits.append(_tested(statement, part[0].start, part[-1].end))
    return parse_once(splice(statement.text, edits)) if edits else statement


def _tested(statement: Statement, start: int, stop: int) -> Edit:
    text = statement.text[start:stop]
    return Edit(start, stop, _TEST.format(text, statement.numbered(start, stop)))
