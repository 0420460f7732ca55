"""Keep a log handler's connection and session usable when the driver postpones the handler."""

from __future__ import annotations

import sys

from sqlalchemy import Engine, event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.orm import Session

from pyrqlite.hooks import HandlerPostponed


def protect_log_handlers(engine: Engine) -> None:
    """Register the listeners that clean up after `HandlerPostponed`."""
    event.listen(engine, "handle_error", _keep_connection)
    if not event.contains(Session, "after_rollback", _reset_session):
        event.listen(Session, "after_rollback", _reset_session)


def _keep_connection(context: ExceptionContext) -> None:
    if isinstance(context.original_exception, HandlerPostponed):
        context.is_disconnect = False  # nothing was sent


def _reset_session(session: Session) -> None:
    # After a failed flush, a session refuses all work until its rollback() is called.
    if isinstance(error := sys.exception(), HandlerPostponed):
        error.cleanups.append(session.rollback)
