"""Run a script's consecutive INSERTs as one statement, while its transaction is open.

A transaction plans each statement and looks up its keys, which is slow for the rows of a dump. It
has to run them if the script fails after its BEGIN, because a file would keep them uncommitted.

| rule                                              | without it                                   |
|---------------------------------------------------|----------------------------------------------|
| the rows call no function and have no subquery    | they might read the earlier rows or counters |
| the table has no trigger and no key to itself     | a later row could satisfy a foreign key      |
| a conflict aborts the statement, or skips the row | the same, or the transaction would end       |
| the last INSERT runs alone                        | `changes()` would count all rows             |
| after an error, the INSERTs run singly            | the rows before the error would be missing   |
"""

from collections.abc import Sequence

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.batch_lookups import visible_schema
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute
from pyrqlite._engine.failed_calls import is_statement_error
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import written_table
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, NotSupportedError

# In characters. It bounds the INSERTs that run singly after an error.
_MAX_LENGTH = 16_000
_NOT_CONSTANT = (tree.FunctionCall, tree.Query, tree.In, tree.Parameter)


def run_next(
    session: EngineSession, progress: ScriptPosition, stop: int, options: CallOptions
) -> Flow[None]:
    """Run the next statement of a script, and perhaps similar INSERTs that precede `stop`."""
    statements = progress.statements
    start = progress.done
    last = _last_similar(statements, start, stop) if session.has_usable_transaction else start

    if last - start > 1 and (yield from _has_independent_rows(session, statements[start])):
        head, _ = _split(statements[start])
        rows = [_split(statement)[1] for statement in statements[start:last]]
        try:
            yield from execute(session, head + ",".join(rows), None, options)
        except Error as error:
            is_of_rows = is_statement_error(error) or isinstance(error, NotSupportedError)
            if not (is_of_rows and session.has_usable_transaction):
                progress.is_alone = True  # no smaller attempt can follow
                raise
            yield from progress.undo_attempt()
        else:
            progress.advance(last)

    for statement in statements[progress.done : last + 1]:
        yield from progress.run_alone(execute(session, statement.text_with_locking, None, options))
        if session.transaction is None:
            return


def _last_similar(statements: Sequence[Statement], start: int, stop: int) -> int:
    """Return the position of the last INSERT that differs from the first only in its rows."""
    head, _ = _split(statements[start])
    length = 0
    last = start
    while head and last + 1 < stop and _split(statements[last + 1])[0] == head:
        length += len(statements[last].text)
        if length > _MAX_LENGTH:
            break
        last += 1
    return last


def _split(statement: Statement) -> tuple[str, str]:
    """Return the text before the constant rows of an INSERT, and the rows. Otherwise, both are empty.

    >>> from pyrqlite._sql.statement import parse
    >>> _split(parse("INSERT INTO tag VALUES (1, 'a'), (2, 'b')"))
    ('INSERT INTO tag VALUES ', "(1, 'a'), (2, 'b')")
    """
    match statement.tree:
        case tree.Insert(None, "" | "ABORT" | "IGNORE", upserts=[], returning=None) as insert:
            rows = insert.rows
            parts = (part for row in rows for part in row.walk(tree.AstNode))
            if rows and not any(isinstance(part, _NOT_CONSTANT) for part in parts):
                text = statement.text
                return text[: rows[0].start], text[rows[0].start : rows[-1].stop]
    return "", ""


def _has_independent_rows(session: EngineSession, insert: Statement) -> Flow[bool]:
    if session.client is not None and session.client.temporary:
        return False  # a TEMP table may hide the table, or a TEMP trigger may watch it

    table = written_table(insert, (yield from visible_schema(session)))
    if table is None or table.kind != "table" or table.triggers or table.resolves_conflicts:
        return False
    return all(key.parent != fold(table.name) for key in table.foreign_keys)
