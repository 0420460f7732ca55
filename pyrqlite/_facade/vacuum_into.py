"""Run `VACUUM INTO` on the client, by downloading a backup into a local file.

rule                                            without it
never open a file that has content              closing it would release the locks of another
                                                  SQLite library in this process
hold SQLite's lock on the empty file            a database created meanwhile would be overwritten
write in place, in one SQLite transaction       a program that has the empty file open would
                                                  read nothing, or part of the database
"""

import os
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from pyrqlite._database.state.call_options import DEFAULT, CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute
from pyrqlite._facade.c_base_classes import StandardConnection
from pyrqlite._facade.database_paths import real_path, redirected_path
from pyrqlite._facade.placeholder_file import has_content
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._runtime.fork_safety import fork_barrier
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, parse, split
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError

_MIN_PAGE_SIZE = 512


def target_expression(statement: Statement) -> str | None:
    """Return the SQL for the file name in `VACUUM [main] INTO`, or None for other statements."""
    if statement.verb != "VACUUM":
        return None

    node = statement.tree
    if not isinstance(node, tree.Maintenance) or node.into is None:
        return None
    if node.name is not None and node.name.name.text.lower() != "main":
        return None
    return statement.text_of(node.into)


def has_vacuum_into(script: str) -> bool:
    """Return whether a script contains `VACUUM [main] INTO`."""
    if "vacuum" not in script.lower():
        return False
    return any(target_expression(parse(text)) for text in split(script))


def vacuum_into(
    session: EngineSession, expression: str, parameters: Any, options: CallOptions
) -> Flow[None]:
    """Copy the database, without the driver's tables, to the file that `expression` names."""
    with fork_barrier():
        from pyrqlite.admin._backup.backup_and_load import BackupFormat, backup
        from pyrqlite.admin._import.standalone_file import plain_copy

    result = yield from execute(session, f"SELECT ({expression})", parameters, options)
    name = result.rows[0][0]
    if not isinstance(name, str):
        raise statement_error("non-text filename")

    path = real_path(name)
    if path is None:
        return  # SQLite discards a temporary or in-memory copy

    timeout = DEFAULT if options.timeout == session.options.timeout else options.timeout
    with _empty_database(path, name) as target, tempfile.TemporaryDirectory() as folder:
        copy = os.path.join(folder, "copy.db")
        with open(copy, "wb") as file:
            yield from backup(session, BackupFormat("delete"), file, None, None, timeout)

        plain = plain_copy(copy)
        with _driver_errors(), closing(StandardConnection(plain)) as source:
            source.backup(target)


@contextmanager
def _empty_database(path: str, name: str) -> Iterator[StandardConnection]:
    """Open and lock a missing or empty file. After an error, remove the file if it was missing."""
    if redirected_path(path) is not None:
        if has_content(path):  # the placeholder stands for a cluster that has tables
            raise statement_error("output file already exists")
        raise NotSupportedError(
            f"VACUUM INTO writes only local files, but {path} is redirected to a cluster: choose "
            "another file name"
        )

    _check_empty(path)
    is_new = not os.path.exists(path)
    try:
        target = StandardConnection(path, isolation_level=None, check_same_thread=False)
    except sqlite3.OperationalError as error:
        raise statement_error(f"unable to open database: {name}") from error

    with closing(target):
        # In this mode, the lock outlasts the transaction.
        with _driver_errors():
            target.execute("PRAGMA locking_mode = EXCLUSIVE")
            target.execute("BEGIN EXCLUSIVE")
            target.execute("ROLLBACK")
        _check_empty(path)

        try:
            yield target
        except BaseException:
            target.close()
            if is_new and os.path.exists(path):
                os.remove(path)
            raise


def _check_empty(path: str) -> None:
    size = os.path.getsize(path) if os.path.isfile(path) else 0
    if size % _MIN_PAGE_SIZE:
        raise DatabaseError("file is not a database")
    if size:
        raise statement_error("output file already exists")


@contextmanager
def _driver_errors() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise statement_error(str(error)) from error
