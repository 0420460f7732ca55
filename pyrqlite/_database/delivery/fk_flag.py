"""Learn the leader's `-fk` flag, which is the setting of connections that choose none.

The schema query reports the setting of one of the leader's read connections. Any client can change
that by sending the PRAGMA as a query, and must not thereby start or stop this driver's cascades.
The driver therefore confirms it with `/status`. A user who may not read the status gets the setting
of the leader's write connection instead, which other programs' writes use too.
"""

from pyrqlite._cluster.failover import send_request
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.state.database import FkFlag
from pyrqlite._database.state.session import Session
from pyrqlite._protocol.foreign_keys import AS_WRITE, FAIL, is_expected
from pyrqlite._protocol.messages import loads
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.sans_io import Flow, Request, RequestKind
from pyrqlite.errors import AccessDeniedError, Error

_FAIL_IF_ON = f"{AS_WRITE}; {FAIL} FROM pragma_foreign_keys WHERE foreign_keys"


def learn_fk_flag(session: Session, schema: Schema | None) -> Flow[None]:
    """Update the flag after a schema load. `schema` is None if the load was denied."""
    database = session.database
    if schema is not None and (session.options.is_embedded or not schema.references):
        database.fk_flag = FkFlag(schema.has_fk_flag)
        return

    known = database.fk_flag
    if schema is not None and known.was_asked and known.is_on == schema.has_fk_flag:
        return

    # Threads that load the schema together also share this request.
    flag = yield from database.fk_flag_request.run(lambda: _ask(session))
    if flag is None:
        flag = FkFlag(None if schema is None else schema.has_fk_flag, is_doubtful=True)
    database.fk_flag = flag


def _ask(session: Session) -> Flow[FkFlag | None]:
    is_on = yield from _configured_flag(session)
    if is_on is not None:
        return FkFlag(is_on, was_asked=True)

    # This costs a Raft entry, so leave it to a connection whose writes follow the flag.
    if session.state.has_chosen_foreign_keys or not session.may_send_writes:
        return None
    try:
        batch_result = yield from send_repeatable(session, [_FAIL_IF_ON])
    except AccessDeniedError:  # this user cannot write, so the flag does not matter
        return None
    return FkFlag(is_expected(batch_result.results[0]), was_asked=True, is_doubtful=True)


def _configured_flag(session: Session) -> Flow[bool | None]:
    """Return the flag from `/status`, or None if the node does not report it."""
    options = session.options
    parameters = {"key": "store.db_conf"}
    request = Request("GET", "/status", None, RequestKind.READ, options.timeout, parameters)
    try:
        response = yield from send_request(session.cluster, request, options.deadline)
        return bool(loads(response.body)["fk_constraints"])
    except ValueError, TypeError, LookupError:
        return None  # a proxy has answered with its own page
    except Error as error:
        if error.http_status is None:
            raise
        return None
