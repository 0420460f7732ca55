"""Attach and detach local files in the connection's sandbox.

Two kinds of target are rejected:

- A cluster URL or redirected path, because SQLite would open an unrelated local file.
- A WAL-mode file that another copy of the SQLite library has open in this process. The two copies
  cannot see each other's locks, so the WAL could be lost. For the other order, see `wal_marks.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._client_objects.client_state import ClientState
from pyrqlite._client_objects.wal_marks import Mark, count_descriptors, marks, path_of
from pyrqlite._options.schemes import is_url
from pyrqlite._plan.stable_column_names import arranged, with_numbers
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import ParameterSet
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite.errors import NotSupportedError

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox


def attach(
    client: ClientState, sandbox: ConnectionSandbox, statement: Statement, values: ParameterSet
) -> None:
    """Execute ATTACH or DETACH. Raise NotSupportedError for a cluster or an unsafe WAL file."""
    statement = with_numbers(statement)
    match statement.tree:
        case tree.Attachment("ATTACH", [tree.Reference(table=None, name=name), *_]):
            _check_file(client, sandbox, name.text)
        case tree.Attachment("ATTACH", [operand, *_]):
            query = parse_once(f"SELECT CAST({statement.text_of(operand)} AS TEXT)")
            _, [[file]] = sandbox.execute(query, arranged(query, values))
            _check_file(client, sandbox, str(file or ""))

    before = set(sandbox.files)
    try:
        with sandbox.opening_files():
            sandbox.execute(statement, values)
    except NotSupportedError:  # the file's WAL cannot be protected
        for alias in sandbox.files.keys() - before:
            with sandbox.opening_files():
                sandbox.sqlite.execute("DETACH ?", [alias])
        raise


def _check_file(client: ClientState, sandbox: ConnectionSandbox, name: str) -> None:
    if is_url(name) or client.is_redirected(name):
        raise NotSupportedError(
            "only local files can be attached, but this name refers to a cluster: open a separate "
            "connection to it"
        )

    path = path_of(name)
    with Mark.sharing:
        if path not in marks and count_descriptors(f"{path}-shm"):
            raise NotSupportedError(
                f"cannot attach {name} because it is in WAL mode and is already open in this "
                "process: close the other connection first"
            )
        # Before the file is open, so that other threads do not take this sandbox for `sqlite3`.
        sandbox.next_mark = marks.setdefault(path, Mark(path))
