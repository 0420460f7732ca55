"""Apply the rewrites of this package to a write. The pad is separate, because writes share it."""

from pyrqlite._plan.fatal_codes.commands import check_commands
from pyrqlite._plan.fatal_codes.indexes import NO_INDEXES, indexes_of
from pyrqlite._plan.fatal_codes.open_scans import finish_scans
from pyrqlite._plan.fatal_codes.stale_hits import check_hits
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement


def without_fatal_codes(statement: Statement, schema: Schema | None) -> Statement:
    """Return the form of a statement to put in the Raft log, or raise NotSupportedError."""
    if schema is None or indexes_of(schema) is NO_INDEXES:
        return statement

    statement = check_commands(statement, schema)
    statement = finish_scans(statement, schema)
    return check_hits(statement, schema)
