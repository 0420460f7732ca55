"""Run `executescript` inside a `transaction()` block, as a part of the block's transaction."""

from itertools import takewhile

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.partial_script import is_in_callers_transaction
from pyrqlite._engine.pragmas.foreign_keys_pragma import configure_foreign_keys
from pyrqlite._engine.script.script_inserts import run_next
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._engine.transaction_control import check_no_block
from pyrqlite._sql import tree
from pyrqlite._sql.dump_forms import split_dump
from pyrqlite._sql.pragmas.pragma_statements import assigned, pragma_name
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError


def prepare_block(session: EngineSession, script: str) -> list[Statement]:
    """Parse a script and apply a leading `PRAGMA foreign_keys = ON`, or refuse all of it."""
    statements = [parse(text) for text in split_dump(script)]
    if any(isinstance(statement.tree, tree.Commit) for statement in statements):
        check_no_block(session, "run a script with COMMIT")

    # A transaction ignores this PRAGMA, so a table rebuild would delete the child rows.
    settings = {assigned("foreign_keys", statement) for statement in statements}
    if settings - {None, session.foreign_keys}:
        leading = {assigned("foreign_keys", each) for each in takewhile(pragma_name, statements)}
        if False in settings or True not in leading or is_in_callers_transaction(session):
            raise ProgrammingError(
                "this script cannot change PRAGMA foreign_keys inside a transaction() block: run "
                "the script, or the PRAGMA, before the block"
            )
        configure_foreign_keys(session, is_on=True)  # refused after a write
    return statements


def execute_in_block(session: EngineSession, script: str, options: CallOptions) -> Flow[None]:
    """Run a script's statements. Undo them after an error, unless a file would keep them."""
    transaction = session.transaction
    assert transaction is not None
    transaction.check_usable()
    statements = prepare_block(session, script)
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
