"""Run a framework's migration: its timeout, foreign keys, reflection and table changes.

The functions that describe or change a table need an open transaction, and may send requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING, Any, overload

from pyrqlite._base.connection_base import BaseConnection
from pyrqlite._database.state.session import Revision
from pyrqlite._engine import table_change
from pyrqlite._plan.fatal_codes.indexes import find_indexes
from pyrqlite._plan.migrations.dependents import application_objects
from pyrqlite._plan.migrations.in_place import Tolerance
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import SchemaObject
from pyrqlite._sql.statement import parse
from pyrqlite._transaction.migrations import reflection
from pyrqlite._transaction.migrations.local_reflection import may_copy_schema

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection
    from pyrqlite.connection import Connection


def reflects_on_copy(connection: BaseConnection[Any]) -> bool:
    """Return whether a migration has run DDL, and answers simple schema queries without a request.

    Any other query about the schema would repeat that DDL in a dry run.
    """
    transaction = connection._transaction
    if transaction is None or not transaction.is_open or transaction.migration is None:
        return False
    return may_copy_schema(transaction.log)


def last_migration_step(connection: BaseConnection[Any]) -> object:
    """Return a cache key that changes with each DDL statement, or None unless `reflects_on_copy`."""
    transaction = connection._transaction
    if transaction is None or not reflects_on_copy(connection):
        return None
    return transaction.log.ddl[-1]


def describe_tables(
    connection: Connection[Any] | AsyncConnection[Any], query: str, names: Sequence[str]
) -> Any:
    """Run a query on a copy of some tables' definitions. Call this only if `reflects_on_copy`.

    The query's parameter is a JSON array of `names`, and it must read nothing about other tables.
    Return its rows, or None if they cannot be copied. With asyncio, await the result.
    """
    transaction = connection._transaction
    assert transaction is not None
    return connection._run(reflection.describe_tables(transaction, query, names))


def set_migration_timeout(connection: BaseConnection[Any], *, enabled: bool) -> None:
    """Set whether requests get a migration's long timeout, even outside a transaction."""
    connection._session.forces_migration_timeout = enabled


@contextmanager
def _using_revision(connection: BaseConnection[Any], revision: Revision | None) -> Iterator[None]:
    session = connection._session
    outer = session.revision

    try:
        session.revision = revision
        yield
    finally:
        session.revision = outer


@contextmanager
def revision_statement(
    connection: BaseConnection[Any], warn_of_orphans: Callable[[], None]
) -> Iterator[None]:
    """Treat the block's statement as part of an Alembic revision.

    It gets a migration's timeout. As on a SQLite file, it runs foreign key actions only after
    PRAGMA foreign_keys = ON. If it skips an action outside a transaction, where no commit checks
    the foreign keys, `warn_of_orphans` is called.
    """
    session = connection._session
    state = session.state
    was_chosen = state.has_foreign_keys_pragma or session.foreign_keys is False
    revision = Revision(keeps_children=not was_chosen)

    try:
        session.forces_migration_timeout = True
        with _using_revision(connection, revision):
            yield
    finally:
        session.forces_migration_timeout = False

    if revision.may_have_left_orphans:
        warn_of_orphans()


@contextmanager
def schema_editing(connection: BaseConnection[Any]) -> Iterator[Revision]:
    """Treat the block as a Django migration, and restore `PRAGMA foreign_keys` afterwards.

    As in Django's SQLite backend, its statements run foreign key actions only after the PRAGMA has
    turned them on outside a transaction.
    """
    session = connection._session
    before = copy(session.state)
    revision = Revision(keeps_children=True)

    try:
        with _using_revision(connection, revision):
            yield revision
    finally:
        session.state.restore_foreign_keys(before)


@contextmanager
def foreign_key_actions(connection: BaseConnection[Any]) -> Iterator[None]:
    """Let the block's statements run foreign key actions, even during `schema_editing`."""
    session = connection._session

    # With foreign keys off there are no actions, and the migration must still report orphans.
    revision = session.revision if session.state.foreign_keys is False else None
    with _using_revision(connection, revision):
        yield


def schema_objects(connection: Connection[Any], table: str) -> list[SchemaObject]:
    """Return the application's schema objects, for a transaction that is about to change `table`.

    They include the transaction's own changes, and are in the order of their creation. The commit
    fails if another client has changed that table's definition.
    """
    schema = connection._run(table_change.schema_for_change(connection._session, table))
    return application_objects(schema)


def column_names(connection: Connection[Any], table: str) -> set[str]:
    """Return the folded names of the columns of a table that the transaction is about to change."""
    schema = connection._run(table_change.schema_for_change(connection._session, table))
    stored = schema.table(table)
    if stored is None:
        return set()
    return {fold(column.name) for column in stored.columns}


@overload
def steps_in_place(
    connection: Connection[Any],
    table: str,
    rebuild: Sequence[str],
    tolerance: Tolerance,
) -> list[str] | None: ...


@overload
def steps_in_place(
    connection: AsyncConnection[Any],
    table: str,
    rebuild: Sequence[str],
    tolerance: Tolerance,
) -> Awaitable[list[str] | None]: ...


def steps_in_place(
    connection: Connection[Any] | AsyncConnection[Any],
    table: str,
    rebuild: Sequence[str],
    tolerance: Tolerance,
) -> object:
    """Return steps that replace the statements of a rebuild, or None if `table` must be copied.

    Call this inside `migration()`, and run the steps in the same block.
    """
    flow = table_change.steps_in_place(connection._session, table, rebuild, tolerance)
    return connection._run(flow)


@overload
def copy_warning(connection: Connection[Any], table: str) -> str | None: ...


@overload
def copy_warning(connection: AsyncConnection[Any], table: str) -> Awaitable[str | None]: ...


def copy_warning(connection: Connection[Any] | AsyncConnection[Any], table: str) -> object:
    """Return the message to log before `table` is copied, or None if it has under 100,000 rows."""
    return connection._run(table_change.copy_warning(connection._session, table))


def shadow_tables(definitions: Iterable[str]) -> dict[str, str]:
    """Map the shadow tables of these virtual tables to their owners. The names are folded."""
    indexes = find_indexes(definitions)
    return {f"{name}_{suffix}": name for name in indexes for suffix in indexes[name].suffixes}


def trigger_targets(definitions: Iterable[str]) -> set[str]:
    """Return the folded names of the tables that these triggers write."""
    return {table.name.folded for sql in definitions for table in parse(sql).tree.walk(tree.Target)}
