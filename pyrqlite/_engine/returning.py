"""The check before a RETURNING: the server shows its rows only if its own parser understands the statement."""

from __future__ import annotations

from pyrqlite._cluster.send import send_request
from pyrqlite._engine.dry_run import dry_run
from pyrqlite._engine.prepare import Prepared
from pyrqlite._engine.session import CallOptions, Session
from pyrqlite._protocol.messages import dumps, item, parse_answer
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.io import Flow, Request, RequestKind
from pyrqlite.errors import NotSupportedError, OperationalError

# The server understands LIKE with ESCAPE, but cannot write it out again, as only this request asks it to.
_NOT_WRITTEN = ".String(): invalid op"


def with_blank(statement: Statement) -> str:
    """Return the statement's text with a blank after RETURNING: without it the server overlooks the clause."""
    assert statement.returning is not None
    end = statement.tokens[statement.returning].end
    return f"{statement.text[:end]} {statement.text[end:].lstrip()}"


def check_understood(
    session: Session, prepared: Prepared, text: str, options: CallOptions
) -> Flow[None]:
    """Raise NotSupportedError if the server would lose the rows of a RETURNING. Nothing is applied.

    `text` is the statement as it is sent, with clocks frozen. The server is asked once for each, since its
    parser does not care for other constants.
    """
    statement, refusals = prepared.completed, session.database.parser_refusals
    refusal = refusals.get(statement.text)
    if refusal is None:
        if session.database.capabilities.has_parser_endpoint:
            refusal = yield from _send_to_parser(session, text, options)
        else:
            refusal = yield from _explain(session, prepared, text)
        if refusal is not None:
            refusals.put(statement.text, refusal)
    if refusal:
        raise NotSupportedError(
            f"the server would apply this statement and lose the rows of its RETURNING, since its parser "
            f"does not understand it ({refusal}): nothing was sent; write it in simpler syntax, or read the "
            "rows by a SELECT"
        )


def _explain(session: Session, prepared: Prepared, text: str) -> Flow[str | None]:
    """Ask an old server: it shows the rows of an EXPLAIN of a write only if it finds a RETURNING there.

    Returns None if that cannot be told, since SQLite refuses the statement or the user may not read.
    """
    if prepared.schema is None:
        return None
    transaction = session.transaction
    earlier = (
        transaction.history.items
        if transaction is not None and transaction.history.changes_schema
        else ()
    )
    found = yield from dry_run(session, [*earlier, item(f"EXPLAIN {text}", prepared.values)])
    result = found.results[-1]
    if result.error is not None:
        return None
    if result.columns:
        return ""
    if session.database.capabilities.has_returning_with_subqueries:
        return "rqlite 9.4 understands more"
    return "subqueries, and upserts that make a key, need rqlite 8.43 or later"


def _send_to_parser(session: Session, text: str, options: CallOptions) -> Flow[str]:
    parameters = {"norwrandom": True, "norwtime": True}
    request = Request(
        "POST", "/db/sql", dumps([text]), RequestKind.ADMIN, options.timeout, parameters
    )
    try:
        answer = yield from send_request(session.cluster, request)
    except OperationalError as error:
        if error.http_status in (401, 404) or _NOT_WRITTEN in str(error):
            return ""
        raise
    results = parse_answer(answer.body).results
    return (results[0].error or "") if results else ""
