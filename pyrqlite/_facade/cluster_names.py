"""Refuse to open a cluster's name as a SQLite file.

An application that was written for SQLite backs up `engine.url.database` or Django's NAME with
`sqlite3`. For a cluster, that is a plain word, so SQLite would create and save an empty database.

`sqlite3.connect` is wrapped only once a name is configured. An audit hook would need no patch, but
it would slow down unrelated code, such as `deepcopy`.
"""

import os
import sqlite3
from collections.abc import Callable
from typing import Any

# Imported for its effect: it must save the standard `connect` before that is wrapped.
from pyrqlite._facade import c_base_classes  # noqa: F401
from pyrqlite._facade.builtin_wrapper import BuiltinWrapper
from pyrqlite._facade.database_paths import DatabaseName, real_path, redirected_path, size_of
from pyrqlite._runtime.frames import hides_locals
from pyrqlite.errors import OperationalError

# A name is never released, because a program may keep the name and discard its engine.
_names: set[str] = set()


def reserve_name(name: str) -> None:
    """Refuse to open a missing or empty file called `name`, from now on."""
    _names.add(name)
    wrap_connect()


def wrap_connect() -> None:
    """Make `sqlite3.connect` check its argument, if any name is reserved."""
    for module in (sqlite3, sqlite3.dbapi2):
        if _names and not isinstance(module.connect, BuiltinWrapper):
            name = f"{module.__name__}:connect"
            vars(module)["connect"] = BuiltinWrapper(name, module.connect, _connect)


@hides_locals
def _connect(
    original: Callable[..., Any], /, database: DatabaseName, *arguments: Any, **options: Any
) -> Any:
    refuse_cluster_name(database)
    return original(database, *arguments, **options)


@hides_locals
def refuse_cluster_name(database: DatabaseName) -> None:
    """Raise OperationalError if `database` is a reserved name, and has no data of its own."""
    if not _names:
        return

    path = real_path(database)
    if path is None or size_of(path) or redirected_path(database) is not None:
        return

    for name in _names.copy():
        if os.path.normcase(os.path.realpath(name)) == os.path.normcase(path):
            raise OperationalError(
                f"{name!r} is the name of a database on an rqlite cluster, and the file {path} "
                "would be empty. To make a backup, run `pyrqlite backup URL FILE`. For a separate "
                "SQLite file, choose another name"
            )
