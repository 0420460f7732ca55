"""The check before a RETURNING: the server shows its rows only if its own parser understands the statement."""

from __future__ import annotations

from pyrqlite._cluster.send import send_request
from pyrqlite._engine.session import CallOptions, Session
from pyrqlite._protocol.messages import PARSE, dumps, parse_answer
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
    session: Session, statement: Statement, text: str, options: CallOptions
) -> Flow[None]:
    """Raise NotSupportedError if the server would lose the rows of a RETURNING. Nothing is applied.

    `text` is `statement` as it is sent, with clocks frozen. The server is asked once for each statement, since its
    parser does not care for other constants. Servers before 9.4 cannot be asked.
    """
    refusals = session.database.parser_refusals
    refusal = refusals.get(statement.text)
    if refusal is None:
        refusal = yield from _send_to_parser(session, text, options)
        refusals.put(statement.text, refusal)
    if refusal:
        raise NotSupportedError(
            f"the server would apply this statement and lose the rows of its RETURNING, since its parser "
            f"does not understand it ({refusal}): nothing was sent; write it in simpler syntax, or read the "
            "rows by a SELECT"
        )


def _send_to_parser(session: Session, text: str, options: CallOptions) -> Flow[str]:
    request = Request("POST", PARSE, dumps([text]), RequestKind.ADMIN, timeout=options.timeout)
    try:
        answer = yield from send_request(session.cluster, request)
    except OperationalError as error:
        if error.http_status in (401, 404) or _NOT_WRITTEN in str(error):
            return ""
        raise
    results = parse_answer(answer.body).results
    return (results[0].error or "") if results else ""
