"""The entry point of `executescript`, which decides whether a script joins the open transaction."""

from collections.abc import Callable
from contextlib import nullcontext
from itertools import takewhile

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.pragmas.deferred_foreign_keys import take_deferral
from pyrqlite._engine.pragmas.foreign_keys_pragma import configure_foreign_keys
from pyrqlite._engine.script.executescript import run_parts, run_statements
from pyrqlite._engine.script.script_inserts import run_next
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._engine.transaction_control import check_no_block, commit_open
from pyrqlite._sql import tree
from pyrqlite._sql.dump_forms import split_dump
from pyrqlite._sql.pragmas.pragma_statements import assigned, pragma_name
from pyrqlite._sql.statement import Statement, parse
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError


def execute_script(
    session: EngineSession,
    script: str,
    options: CallOptions,
    on_run: Callable[[int], None] | None = None,
) -> Flow[None]:
    """Run a script, and tell `on_run` how many of its statements have run."""
    options = options.replace(queue=False, wait=False)
    if session.current_block is not None:
        return (yield from _run_in_block(session, script, options))

    session.drop_refused()
    run: Callable[[EngineSession, ScriptPosition, int, CallOptions], Flow[None]] = _run_each
    if not is_in_callers_transaction(session):
        yield from commit_open(session)
        run = run_parts if session.compatibility.keeps_earlier_work else run_statements

    statements = [parse(text) for text in split_dump(script)]
    progress = ScriptPosition(session, statements)
    try:
        with progress.preventing_retry():
            yield from run(session, progress, len(statements), options)
    finally:
        if on_run is not None:
            on_run(progress.done + 1 if progress.is_alone else progress.done)
        # Only under an `isolation_level` can the PRAGMA wait for a later call's transaction.
        may_wait = session.mode.is_legacy and progress.done == len(statements)
        if not (may_wait or session.compatibility.keeps_earlier_work):
            take_deferral(session)


def is_in_callers_transaction(session: EngineSession) -> bool:
    """Return whether `sqlite3` would run a script without committing first.

    Only LEGACY_TRANSACTION_CONTROL commits, and Django uses it for a file.
    """
    if not session.compatibility.always_in_transaction or session.mode.is_legacy:
        return False
    transaction = session.transaction
    return session.mode.is_always_open or (transaction is not None and transaction.is_open)


def prepare_block(session: EngineSession, script: str) -> list[Statement]:
    """Parse a script and apply a leading `PRAGMA foreign_keys = ON`, or refuse all of it."""
    statements = [parse(text) for text in split_dump(script)]
    if any(isinstance(statement.tree, tree.Commit) for statement in statements):
        check_no_block(session, "run a script with COMMIT")

    # A transaction ignores this PRAGMA, so a table rebuild would delete the child rows.
    settings = {assigned("foreign_keys", statement) for statement in statements}
    if settings - {None, session.foreign_keys}:
        leading = {assigned("foreign_keys", item) for item in takewhile(pragma_name, statements)}
        if False in settings or True not in leading or is_in_callers_transaction(session):
            raise ProgrammingError(
                "this script cannot change PRAGMA foreign_keys inside a transaction() block: run "
                "the script, or the PRAGMA, before the block"
            )
        configure_foreign_keys(session, is_on=True)  # refused after a write
    return statements


def _run_in_block(session: EngineSession, script: str, options: CallOptions) -> Flow[None]:
    """Run a script's statements. Undo them after an error, unless a file would keep them."""
    transaction = session.transaction
    assert transaction is not None
    transaction.check_usable()
    statements = prepare_block(session, script)
    savepoint = f"_pyrqlite_script_{len(transaction.log.savepoints)}"
    is_atomic = not session.compatibility.keeps_earlier_work
    with transaction.all_or_nothing(savepoint) if is_atomic else nullcontext():
        yield from _run_each(session, ScriptPosition(session, statements), len(statements), options)


def _run_each(
    session: EngineSession, progress: ScriptPosition, stop: int, options: CallOptions
) -> Flow[None]:
    while progress.done < stop:
        yield from run_next(session, progress, stop, options)
