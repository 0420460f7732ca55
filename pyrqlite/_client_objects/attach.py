"""Run ATTACH and DETACH of local files in the connection's private SQLite.

Two kinds of name are refused. One that stands for a cluster would open an unrelated local file. A file in WAL
mode that another copy of SQLite in this process has open could lose its WAL, since their locks do not conflict.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit
from weakref import WeakSet

from pyrqlite._client_objects.client_state import ClientState
from pyrqlite._client_objects.stable_column_names import arranged, with_numbers
from pyrqlite._plan.conflicts.predicate import Row
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite.errors import NotSupportedError

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

_with_files: WeakSet[ConnectionSandbox] = WeakSet()


def attach(
    client: ClientState, sandbox: ConnectionSandbox, statement: Statement, values: Row
) -> None:
    """Run an ATTACH or a DETACH. Raises NotSupportedError for a cluster, and for a file that is not safe."""
    statement = with_numbers(statement)
    match statement.tree:
        case tree.Attachment("ATTACH", [tree.Reference(table=None, name=name), *_]):
            _check_file(client, name.text)
        case tree.Attachment("ATTACH", [operand, *_]):
            query = parse_once(f"SELECT CAST({statement.text_of(operand)} AS TEXT)")
            [[file]] = sandbox.execute(query, arranged(query, values))[1]
            _check_file(client, str(file or ""))
    _with_files.add(sandbox)
    with sandbox.opening_files():
        sandbox.execute(statement, values)


def _check_file(client: ClientState, name: str) -> None:
    if name.lower().startswith(("http://", "https://")) or client.is_redirected(name):
        raise NotSupportedError(
            "only a local file can be attached, and this name stands for a cluster: open a connection to it"
        )
    path = os.path.realpath(unquote(urlsplit(name).path) if name.startswith("file:") else name)
    # SQLite's locks do not work between two of its copies in one process. Each would delete the other's WAL.
    if all(path not in each.files.values() for each in [*_with_files]) and _is_open(f"{path}-shm"):
        raise NotSupportedError(
            f"{name} is in WAL mode, and another connection of this process has it open: close that one first"
        )


def _is_open(path: str) -> bool:
    """Return whether this process has a file open. Where the system does not tell, that is no problem for locks."""
    try:
        file, descriptors = os.stat(path), os.listdir("/dev/fd")
    except OSError:
        return False
    for descriptor in descriptors:
        with suppress(OSError):  # it was closed meanwhile
            if os.path.samestat(file, os.fstat(int(descriptor))):
                return True
    return False
