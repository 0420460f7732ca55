"""Check the syntax of an SQL file without running it."""

from contextlib import closing

import apsw

from pyrqlite._sql import tree
from pyrqlite._sql.statement import StatementKind
from pyrqlite._sql.statement_text import SYNTAX_ERRORS
from pyrqlite.admin._sql_files.script_digest import Step, unfold
from pyrqlite.admin._sql_files.script_file import ScriptFile
from pyrqlite.errors import InvalidStatementError


def check_syntax(script: ScriptFile) -> None:
    """Raise InvalidStatementError for the first statement that is not in SQLite's dialect."""
    with closing(apsw.Connection(":memory:", statementcachesize=0)) as empty:
        for step in unfold(script.steps):
            if problem := _problem(empty, step):
                raise InvalidStatementError(f"{step.command.place}: {problem}. Nothing was sent.")


def _problem(empty: apsw.Connection, step: Step) -> str | None:
    statement = step.statement
    if statement.kind is StatementKind.EMPTY:
        return None

    # SQLite applies a PRAGMA while it compiles it, and stops reading DDL at an unknown table.
    if statement.kind in (StatementKind.PRAGMA, StatementKind.EXPLAIN, StatementKind.DDL):
        if isinstance(statement.tree, tree.Unknown):
            return statement.tree.reason
        if statement.kind is not StatementKind.DDL:
            return None

    try:
        empty.execute(step.command.text.decode(), explain=1).close()
    except apsw.SQLError as error:
        if str(error).startswith(SYNTAX_ERRORS):
            return str(error)
    except apsw.BindingsError:
        return "a file has no values for placeholders"
    return None
