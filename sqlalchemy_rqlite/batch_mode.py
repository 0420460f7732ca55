"""Stop Alembic's batch mode before it loses rows.

It copies a table, drops it, and renames the copy. It expects that foreign keys are off. If the server enforces
them, DROP TABLE first deletes the rows, and ON DELETE then changes those that refer to them, also in the copy.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import exc
from sqlalchemy.schema import CreateTable, DropTable

from pyrqlite import NotSupportedError, fold, quote_name

if TYPE_CHECKING:
    from sqlalchemy import Connection, CursorResult

_PREFIX = "_alembic_tmp_"
# In `Connection.info`: the name of the copy, from its CREATE TABLE until the next DROP TABLE.
_COPY = "rqlite_batch_copy"
_FOREIGN_KEYS = """
SELECT t.name, k."table", group_concat(printf('"%w" NOTNULL', k."from"), ' AND ')
FROM sqlite_master t, pragma_foreign_key_list(t.name) k WHERE t.type = 'table' GROUP BY t.name, k.id
"""


def check_ddl(connection: Connection, statement: object) -> None:
    """Raise NotSupportedError if the statement is part of a rebuild of a table that rows refer to."""
    if isinstance(statement, CreateTable) and statement.element.name.startswith(_PREFIX):
        copy = fold(statement.element.name)
        _refuse_references(connection, copy)
        connection.info[_COPY] = copy
    elif isinstance(statement, DropTable):
        copy = _copy_name(statement.element.name)
        if connection.info.pop(_COPY, None) == copy:
            _refuse_references(connection, copy)  # now the copy has rows, which may refer too


def _copy_name(table: str) -> str:
    return fold(_PREFIX + table)[:50]  # Alembic cuts it there


def _refuse_references(connection: Connection, copy: str) -> None:
    if not _read(connection, "PRAGMA foreign_keys").scalar():
        return
    for child, parent, refers in map(tuple, _read(connection, _FOREIGN_KEYS).all()):
        if _copy_name(parent) != copy or fold(child) == fold(parent):
            continue
        query = f"SELECT EXISTS (SELECT 1 FROM {quote_name(child)} WHERE {refers})"
        if _read(connection, query).scalar():
            error = NotSupportedError(
                f"batch mode cannot rebuild {parent}: the server enforces foreign keys, and rows of "
                f"{parent if fold(child) == copy else child} refer to it. To add, rename or drop a column, give "
                'batch_alter_table recreate="never". For other changes, start rqlited without -fk for that time'
            )
            raise exc.NotSupportedError(None, None, error)


def _read(connection: Connection, sql: str) -> CursorResult[Any]:
    # At the connection's own level, a node that lags could miss rows.
    return connection.exec_driver_sql(sql, execution_options={"rqlite_level": "linearizable"})
