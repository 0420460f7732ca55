"""Confirm with a read that DDL with IF [NOT] EXISTS would change nothing.

As a write, such DDL would make every client reload the schema and revalidate its transactions.

| rule                                       | without it                                        |
|--------------------------------------------|---------------------------------------------------|
| the read is linearizable at every `level`  | a stale node could report a dropped table         |
| the server also compiles each statement    | an index on a missing table would raise no error  |
| the database name must already be stored   | the name would be neither claimed nor checked     |
| a confirmation counts as a write           | a replica could miss another client's same change |
| unconfirmed statements are sent as a write | users without `query` could not run them          |

The read is not tried in a migration, under a lock, or for the next eight such calls in the minute
after one that did change the schema.
"""

from collections.abc import Sequence

from pyrqlite._database.delivery import database_name
from pyrqlite._database.delivery.send import send_statements
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.version_table import SCHEMA_VERSION
from pyrqlite._protocol.endpoints import query_endpoint
from pyrqlite._protocol.messages import WireStatement, first_error
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_string
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow, RequestKind
from pyrqlite.errors import AccessDeniedError, OperationalError

_ENDPOINT = query_endpoint("linearizable", is_transaction=True)


def can_skip(
    session: Session, statements: Sequence[Statement], timeout: float | None
) -> Flow[bool]:
    """Like `is_no_op`, but return False without a read during a series of real changes."""
    if not all(map(_no_op_query, statements)):
        return False

    cache = session.database.schema_cache
    if cache.continue_ddl_series():
        return False
    if (yield from is_no_op(session, statements, timeout)):
        return True

    cache.begin_ddl_series()
    return False


def is_no_op(
    session: Session, statements: Sequence[Statement], timeout: float | None
) -> Flow[bool]:
    """Return whether a read shows that all `statements` are valid DDL that would change nothing."""
    conditions: list[WireStatement] = []
    for statement in statements:
        query = _no_op_query(statement)
        if query is None:
            return False
        conditions.append(query)

    session.check_writable()
    if session.options.name is not None:
        conditions.append(database_name.is_stored_query(session.options.name))

    # The conditions come first, because EXPLAIN does not refresh a server connection's schema.
    explained = [f"EXPLAIN QUERY PLAN {statement.text}" for statement in statements]
    queries = [*conditions, *explained, SCHEMA_VERSION]
    try:
        batch_result = yield from send_statements(
            session, _ENDPOINT, queries, timeout, RequestKind.READ
        )
    except OperationalError as error:
        # A write needs no `query` permission, and is resent after a timeout. It would not help
        # after the more specific errors, such as NoLeaderError.
        if type(error) not in (AccessDeniedError, OperationalError):
            raise
        return False

    results = batch_result.results
    if first_error(results) is not None:
        return False
    if not all(result.values[0][0] for result in results[: len(conditions)]):
        return False

    # Another client may have just made the change, and later statements must see it.
    database = session.database
    cached = database.schema_cache.schema
    if cached is not None and cached.version != results[-1].values[0][1]:
        database.expire_schema()
    database.record_write(None)
    return True


def _no_op_query(statement: Statement) -> str | None:
    """Return a query that is true if a statement would change nothing, or None if there is none."""
    if statement.verb not in ("CREATE", "DROP"):
        return None
    if statement.statistics:  # other nodes may have a statistics table that the leader lacks
        return None

    match statement.tree:
        case tree.Create(if_not_exists=True, kind=kind, name=target) if _is_in_main(target):
            # An extension's NOCASE may equate names that are different to SQLite.
            collation = "NOCASE" if target.name.text.isascii() else "BINARY"
            objects = _objects_named(target.name, collation)
            return f"SELECT EXISTS ({objects} AND type = {quote_string(kind)})"
        case tree.Drop(if_exists=True, name=target) if _is_in_main(target):
            return f"SELECT NOT EXISTS ({_objects_named(target.name, 'NOCASE')})"
    return None


def _is_in_main(name: tree.ObjectName) -> bool:
    return name.schema is None or name.schema.folded == "main"


def _objects_named(name: tree.Name, collation: str) -> str:
    return f"SELECT 1 FROM sqlite_schema WHERE name = {quote_string(name.text)} COLLATE {collation}"
