"""Run a RENAME TO under `PRAGMA legacy_alter_table` as several statements of one transaction.

`_plan/migrations/legacy_rename.py` chooses the statements. In a script, `script_planner.py` adds
them to the script's request instead.
"""

from functools import partial

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.implicit_transaction import in_own_transaction
from pyrqlite._engine.pragmas.deferred_foreign_keys import expire_deferral
from pyrqlite._engine.table_change import schema_to_change
from pyrqlite._plan.migrations.legacy_rename import asserted_names, legacy_steps
from pyrqlite._sql.statement import Statement
from pyrqlite._transaction.log.foreign_key_setting import Enforcement
from pyrqlite._transaction.statements.dispatch import execute_in
from pyrqlite._transaction.statements.foreign_key_switch import (
    choose_foreign_keys,
    needs_foreign_keys_off,
)
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow


def rename_as_legacy(
    session: EngineSession, rename: Statement, options: CallOptions
) -> Flow[CursorResult]:
    """Rename a table in the open transaction, or in an internal one."""
    transaction = session.for_statement(writes=False)
    if transaction is not None:
        return rename_in(transaction, rename, options)

    expire_deferral(session, rename)
    run = partial(_rename_alone, rename=rename, options=options)
    return in_own_transaction(session, run, is_hidden=True)


def _rename_alone(
    transaction: Transaction, rename: Statement, options: CallOptions
) -> Flow[CursorResult]:
    # Otherwise, the commit of a migration's rename would reject the references to the old name.
    if (yield from needs_foreign_keys_off(transaction.session, None, [rename])):
        transaction.log.foreign_keys.turn_off()
    return (yield from rename_in(transaction, rename, options))


def rename_in(
    transaction: Transaction, rename: Statement, options: CallOptions
) -> Flow[CursorResult]:
    """Add all steps of a rename to the transaction, or none."""
    session = transaction.session
    transaction.check_usable()

    schema = yield from schema_to_change(transaction)
    committed = transaction.log.schema.base
    yield from choose_foreign_keys(session, transaction, rename, schema)
    has_foreign_keys = transaction.log.foreign_keys.state is not Enforcement.OFF

    with transaction.all_or_nothing():
        for step in legacy_steps(rename, schema, has_foreign_keys=has_foreign_keys):
            yield from execute_in(session, transaction, step, [()], options)

    # This comes last, because the first step may restart the transaction with another log.
    transaction.log.schema.use(asserted_names(rename), committed)
    return CursorResult()
