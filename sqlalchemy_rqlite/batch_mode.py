"""Run Alembic revisions and batch operations inside the driver's `migration()` block.

Batch mode rebuilds a table: it creates a new table, copies the rows, drops the old table and
renames the new table. These steps must share a transaction even in autocommit mode, or rows
inserted by other clients after the copy would be lost.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from inspect import currentframe
from traceback import walk_stack
from typing import TYPE_CHECKING, Any

from sqlalchemy import Insert
from sqlalchemy.schema import CreateTable, DropTable

from pyrqlite.hooks import parse_clauses
from sqlalchemy_rqlite.batch_reflection import running_batch, warn_of_losses

if TYPE_CHECKING:
    from sqlalchemy import Connection

_PREFIX = "_alembic_tmp_"
_MAX_NAME_LENGTH = 50  # Alembic truncates the temporary table name to this length
# A `Connection.info` key, set during a rebuild to (temporary name, whether the last step commits).
_REBUILD = "rqlite_rebuild"
_ALWAYS_OPEN = ("SERIALIZABLE", "READ COMMITTED")
# Copies the AUTOINCREMENT counter to the new table. Otherwise, if the rows with the highest keys
# had been deleted, the new table would reuse their keys.
_COPY_SEQUENCE = (
    "INSERT INTO sqlite_sequence SELECT ?, seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE"
)


def is_copy(insert: Insert) -> bool:
    """Return whether batch mode uses this INSERT to copy rows into a rebuilt table."""
    return (
        insert.select is not None
        and _table_of(insert).startswith(_PREFIX)
        and bool(running_batch())
    )


def is_step(connection: Connection, statement: object) -> bool:
    """Return whether the statement is part of a batch mode table rebuild."""
    name = _table_of(statement)
    if isinstance(statement, DropTable) and _REBUILD in connection.info:
        return connection.info[_REBUILD][0] in (name, (_PREFIX + name)[:_MAX_NAME_LENGTH])
    return name.startswith(_PREFIX) and (
        isinstance(statement, CreateTable) or _REBUILD in connection.info
    )


def mark_migration(connection: Connection, statement: object) -> None:
    """Tell the driver that the transaction is a migration, if Alembic issued `statement`."""
    is_alter = type(statement).__module__.startswith("alembic.")
    if not (is_alter or _is_in_revision(connection)):
        return
    dbapi: Any = connection.connection
    driver = dbapi.driver_connection
    if not driver.in_transaction:
        if _commits_ddl(connection):
            return
        if is_alter and driver.isolation_level not in _ALWAYS_OPEN:
            dbapi.cursor().execute("BEGIN")
    with driver.migration():
        pass


def _is_in_revision(connection: Connection) -> bool:
    """Return whether an Alembic revision script is currently running on this connection."""
    op = sys.modules.get("alembic.op")
    if op is None:
        return False
    try:
        context = op.get_context()
    except (NameError, AttributeError):  # no Alembic command is running
        return False
    # `op` also has a context during read-only commands and after a failed revision, so look for a
    # script on the call stack. Every revision script defines `down_revision`.
    return context.connection is connection and any(
        "down_revision" in frame.f_globals for frame, _ in walk_stack(currentframe())
    )


def _commits_ddl(connection: Connection) -> bool:
    dbapi: Any = connection.connection.dbapi_connection
    return connection.dialect.get_isolation_level(dbapi) in (None, "AUTOCOMMIT")


def _table_of(statement: object) -> str:
    if isinstance(statement, CreateTable | DropTable):
        return statement.element.name
    if isinstance(statement, Insert):
        return getattr(statement.table, "name", "")
    return getattr(statement, "table_name", "")  # Alembic's RenameTable


@contextmanager
def step(connection: Connection, statement: object) -> Iterator[None]:
    """Return a context manager in which to run one statement of a table rebuild.

    The first statement, CREATE TABLE, begins a transaction if none is open. If the connection would
    normally commit DDL immediately, the last statement commits that transaction.
    """
    dbapi: Any = connection.connection
    driver = dbapi.driver_connection
    sequence_of = None
    if isinstance(statement, CreateTable):
        begins = not driver.in_transaction
        if (batch := running_batch()) and batch.schema in (None, "main"):
            warn_of_losses(connection, batch, statement.element.columns)
            if parse_clauses(str(statement.compile(connection))).autoincrement:
                sequence_of = batch.table_name
        connection.info[_REBUILD] = _table_of(statement), begins and _commits_ddl(connection)
        if not driver.in_transaction:
            dbapi.cursor().execute("BEGIN")
    name, commits = connection.info[_REBUILD]
    try:
        with driver.migration():
            yield
            if sequence_of:
                dbapi.cursor().execute(_COPY_SEQUENCE, (name, sequence_of))
    except BaseException:
        # If CREATE TABLE fails, the rebuild ends here. If any later step fails, Alembic drops the
        # new table, and the rebuild ends with that statement.
        if isinstance(statement, CreateTable):
            del connection.info[_REBUILD]
            if commits:
                dbapi.rollback()
        raise
    if _table_of(statement) == name and not isinstance(statement, CreateTable | Insert):
        del connection.info[_REBUILD]
        if commits:
            connection.dialect.do_commit(dbapi)
