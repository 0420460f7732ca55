"""Start and stop tracking tables, by installing or dropping the change log triggers.

Feeds and replicas only see changes to tracked tables.
"""

import secrets
from collections.abc import Sequence

from pyrqlite._database.delivery.write_request import WriteForm
from pyrqlite._database.schema_loader import renewed_schema
from pyrqlite._database.state.call_options import call_options
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables import tracked_tables, version_table
from pyrqlite._database.writes.autocommit import check_all, send_with_versions
from pyrqlite._plan.conflicts.read_write_sets import DDL
from pyrqlite._protocol.messages import WireStatement
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import ProgrammingError


def track(session: Session, table: str | None = None) -> Flow[Schema]:
    """Track `table`, or all current and future tables if None, and return the new schema.

    Also assigns the database ID. To check whether all tables are already tracked, use
    `schema_cache.tracked_names.has_all`. Raises ProgrammingError if the table cannot be tracked,
    and AccessDeniedError without the `query` and `execute` permissions.
    """
    schema = yield from renewed_schema(session)

    if table is not None:
        definition = schema.table(table)
        if definition is None and schema.view(table) is None:
            raise ProgrammingError(f"no such table: {table}")
        if definition is None or not tracked_tables.can_track(schema, definition):
            raise ProgrammingError(
                f"{table} cannot be tracked: tracking requires an ordinary table with a primary "
                "key or a rowid. For a view or a virtual table, track the underlying tables"
            )
        table = definition.name

    naming = version_table.name_database(secrets.randbits(53) + 1)
    wire_statements = [*tracked_tables.track(table), naming]
    return (yield from _change_names(session, wire_statements))


def untrack(session: Session, table: str | None = None) -> Flow[Schema]:
    """Stop tracking `table`, or all tables if None. Untracking the last table drops the log."""
    yield from renewed_schema(session)  # pick up table renames first
    return (yield from _change_names(session, tracked_tables.untrack(table)))


def _change_names(session: Session, wire_statements: Sequence[WireStatement]) -> Flow[Schema]:
    options = call_options(session.options)
    form = WriteForm(session.database.schema_cache.schema, begins_with_write=False)
    with_lock = [version_table.TAKE_LOCK, *wire_statements]

    batch_result = yield from send_with_versions(
        session, with_lock, options, DDL, schema=None, form=form
    )
    check_all(batch_result.results)

    return (yield from renewed_schema(session))
