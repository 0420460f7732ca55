"""Keep the format number across a load, which replaces the table that records it.

| before the load | afterwards | otherwise |
|---|---|---|
| a new database, or the current format | the current format | an old backup would let older releases write again |
| an older format | the file's format | applications with an older release would become read-only |
"""

from pyrqlite._database.delivery.send import send_statements
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.stored_format import FORMAT, SET_FORMAT, format_of
from pyrqlite._database.system_tables.version_table import TIME, time_in
from pyrqlite._protocol.endpoints import EXECUTE, QUERY
from pyrqlite._protocol.messages import WireResult
from pyrqlite._runtime.logging import logger
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._transport.sans_io import Flow, RequestKind
from pyrqlite.admin._backup.load_source import SourceFile
from pyrqlite.errors import DatabaseError

OWN_TABLES = f"SELECT name FROM sqlite_schema WHERE name GLOB '{INTERNAL_PREFIX}*'"


def format_in(result: WireResult) -> int:
    """Return the format number from the result of OWN_TABLES, or 0 for a new database."""
    return format_of([name for (name,) in result.check().values])


def read_old_database(
    session: Session, source: SourceFile, timeout: float | None
) -> Flow[tuple[int, bool]]:
    """Return the leader's version clock or 0, and whether `keep_format` must follow the load."""
    # A load must also work without the `query` permission, and on a damaged database.
    try:
        batch_result = yield from send_statements(
            session, QUERY._replace(level="weak"), [TIME, OWN_TABLES], timeout, RequestKind.READ
        )
    except DatabaseError:
        return 0, False

    clock, tables = batch_result.results
    if tables.error is not None:
        return time_in(clock), False

    number = format_in(tables)
    return time_in(clock), number == 0 or (number == FORMAT and source.is_database)


def keep_format(session: Session, timeout: float | None) -> Flow[None]:
    """Give the loaded database the current format. The load has succeeded even if this fails."""
    try:
        batch_result = yield from send_statements(
            session, EXECUTE, [SET_FORMAT], timeout, RequestKind.REPEATABLE_WRITE
        )
        batch_result.results[0].check()
    except DatabaseError as error:
        logger.warning(
            "the loaded database may have an older format (%s): run `pyrqlite check`", error
        )
