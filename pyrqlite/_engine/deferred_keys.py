"""Carry a `PRAGMA defer_foreign_keys` that precedes a transaction into that transaction.

`sqlite3` begins a transaction at the first write, so applications set the PRAGMA while none is open. SQLite resets
it at the next commit or rollback, including the implicit commit of a statement that uses the database.
"""

from __future__ import annotations

from pyrqlite._database.state.session import CallOptions, CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._sql import tree
from pyrqlite._sql.pragma import boolean_argument
from pyrqlite._sql.statement import Statement, StatementKind, parse
from pyrqlite._transaction.statements.dispatch import execute_in
from pyrqlite._transport.sans_io import Flow

# This name is among the connection's settings until a transaction takes the PRAGMA over.
DEFER_KEYS = "defer_foreign_keys"


def defer_keys_early(session: EngineSession, pragma: Statement) -> CursorResult:
    """Set the PRAGMA outside a transaction."""
    state, is_on = session.state, boolean_argument(pragma)
    state.settings = state.settings | {DEFER_KEYS} if is_on else state.settings - {DEFER_KEYS}
    return CursorResult()


def expire_deferral(session: EngineSession, statement: Statement) -> None:
    """Reset the PRAGMA if this statement, which runs in autocommit mode, uses the database."""
    if DEFER_KEYS in session.state.settings and (
        statement.kind in (StatementKind.WRITE, StatementKind.DDL)
        or statement.tree.has(tree.TableRef)
    ):
        session.state.settings -= {DEFER_KEYS}


def take_deferral(session: EngineSession) -> list[Statement]:
    """Return the pending PRAGMA, if any, for the caller to run."""
    if DEFER_KEYS not in session.state.settings:
        return []
    session.state.settings -= {DEFER_KEYS}
    return [parse(f"PRAGMA {DEFER_KEYS} = ON")]


def apply_deferral(
    session: EngineSession, options: CallOptions, then: Flow[CursorResult] | None = None
) -> Flow[CursorResult]:
    """Run the pending PRAGMA in the transaction that has just begun, followed by its first statement, if given."""
    if (transaction := session.transaction) is not None:
        for pragma in take_deferral(session):
            yield from execute_in(session, transaction, pragma, [()], options)
    return CursorResult() if then is None else (yield from then)
