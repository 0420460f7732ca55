"""Run `executescript` inside a `transaction()` block, as a part of the block's transaction."""

from collections.abc import Sequence

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.script.script_inserts import run_next
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._engine.transaction_control import check_no_block
from pyrqlite._sql import tree
from pyrqlite._sql.dump_forms import split_dump
from pyrqlite._sql.pragmas.pragma_settings import boolean
from pyrqlite._sql.pragmas.pragma_statements import pragma_argument, pragma_name
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError


def check_fits_block(session: EngineSession, statements: Sequence[Statement]) -> None:
    """Refuse a script that needs transactions of its own, before any of it has run."""
    for statement in statements:
        if isinstance(statement.tree, tree.Commit):
            check_no_block(session, "run a script with COMMIT")

        # A transaction ignores this PRAGMA, so a table rebuild would delete the child rows.
        argument = pragma_argument(statement) if pragma_name(statement) == "foreign_keys" else None
        if argument is not None and boolean(argument) != session.foreign_keys:
            raise ProgrammingError(
                "a script cannot change PRAGMA foreign_keys inside a transaction() block: run the "
                "script, or the PRAGMA, before the block"
            )


def execute_in_block(session: EngineSession, script: str, options: CallOptions) -> Flow[None]:
    """Run a script's statements. Undo them after an error, unless a file would keep them."""
    statements = [parse(text) for text in split_dump(script)]
    check_fits_block(session, statements)

    transaction = session.transaction
    assert transaction is not None
    transaction.check_usable()
    depth = len(transaction.log.savepoints)
    savepoint = f"_pyrqlite_script_{depth}"
    transaction.savepoint(savepoint)

    options = options.replace(queue=False, wait=False)
    progress = ScriptPosition(session, statements)
    try:
        while progress.done < len(statements):
            yield from run_next(session, progress, len(statements), options)
    except BaseException:
        is_undone = transaction.takes_statements and not session.compatibility.keeps_earlier_work
        if is_undone and transaction.log.has_savepoint(savepoint):
            transaction.rollback_to(savepoint)
        raise
    finally:
        # The script may have released earlier savepoints, or left some of its own open.
        if [each.name for each in transaction.log.savepoints[depth:]] == [savepoint]:
            transaction.log.release(savepoint)
