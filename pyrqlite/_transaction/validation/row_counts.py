"""Make the commit fail unless each write changes as many rows as its `rowcount` said.

Validation cannot see the last moment's writes by other programs, nor a difference between the
sandbox's SQLite and the server's. The check shares a wire statement with its write, so each write
keeps its result.

>>> print(_with_check("DELETE FROM job -- done", 2)[0])
DELETE FROM job -- done
/**/;SELECT json_extract('{}', 'other row count') WHERE changes() != 2

For an untracked table, the commit also compares the values that FOR UPDATE has returned, in up to
10,000 rows of a query. It cannot trace them through a view, WITH, UNION or a subquery in FROM. If
the query combines rows, it sends only the size of a value of more than 256 bytes.
"""

from collections.abc import Sequence

from pyrqlite._plan.binding.system_table_names import PREAMBLE
from pyrqlite._plan.packing.bulk_insert import CHUNK_ROWS
from pyrqlite._protocol.foreign_keys import AS_WRITE
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._protocol.sql_errors import OTHER_COUNT, fail_with
from pyrqlite._transaction.log.log_entries import Write

# The comment ends any comment that the write has left open.
_CHECK = f"\n/**/;SELECT {fail_with(OTHER_COUNT)} WHERE changes() != "


def with_count_checks(write: Write) -> Sequence[WireStatement]:
    """Return the wire statements that apply a write at the commit."""
    statements = [_without_rows(statement) for statement in write.wire_statements]
    if write.rowcount < 0 or not write.plan.has_uncertain_count:
        return statements

    # A multi-row INSERT with RETURNING packs all of its parameter sets into one statement.
    returns_rows = statements[-1] != write.wire_statements[-1]
    is_packed = returns_rows and len(statements) < write.set_count
    if write.set_count == 1 or len(statements) == 1 or is_packed:
        return [*statements[:-1], _with_check(statements[-1], write.rowcount)]

    counts = write.counts
    if len(counts) != len(statements):  # the sandbox has counted the sets that they pack
        starts = range(0, len(counts), CHUNK_ROWS)
        counts = [sum(counts[start : start + CHUNK_ROWS]) for start in starts]

    # With RETURNING, the write's guards and pins have a wire statement of their own.
    first = max(len(statements) - write.set_count, 0)
    checked = map(_with_check, statements[first:], counts[first:], strict=True)
    return [*statements[:first], *checked]


def _without_rows(statement: WireStatement) -> WireStatement:
    """Make a write with RETURNING report its row count and rowid. The commit needs no rows.

    After the preamble, a server may return only rows, and run only the last statement.
    """
    text = statement if isinstance(statement, str) else statement[0]
    if not text.startswith(PREAMBLE):
        return statement

    text = f"{AS_WRITE};{text.removeprefix(PREAMBLE)}"
    return text if isinstance(statement, str) else [text, *statement[1:]]


def _with_check(statement: WireStatement, count: int) -> WireStatement:
    text, *values = [statement] if isinstance(statement, str) else statement
    return [f"{text}{_CHECK}{count}", *values]
