"""`connection.admin` of blocking connections."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from pyrqlite._cluster.node_info import NodeInfo, Readiness
from pyrqlite._database.state.session import DEFAULT
from pyrqlite.admin import _node_operations
from pyrqlite.admin._backup import backup_and_load
from pyrqlite.admin._backup.backup_files import (
    File,
    FileUpload,
    Progress,
    open_source,
    open_target,
    temporary_file,
    write_dump,
)
from pyrqlite.admin._node_operations import NodeChoice

if TYPE_CHECKING:
    from pyrqlite.connection import Connection


class Admin:
    """Administration of a cluster, as `connection.admin`.

    No call is part of a transaction. `timeout` is in seconds, as in `connect`. `wait` is how many seconds the
    node that is asked waits for other nodes. `node`, a URL or a NodeInfo, says which node to ask.

    Raises:

    - AccessDeniedError: the user lacks a permission; the message and `permission` say which.
    - NoLeaderError: there is no leader, and the call needs one.
    - OperationalError: no node answered.
    """

    def __init__(self, connection: Connection) -> None:
        self._run = connection._run
        self._session = connection._session

    def nodes(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> list[NodeInfo]:
        """Return all nodes, voters or not.

        `wait` and `timeout` are in seconds. Raises OperationalError if the cluster does not answer.
        """
        return self._run(_node_operations.nodes(self._session, wait, timeout))

    def leader(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> NodeInfo:
        """Return the leader.

        `wait` and `timeout` are in seconds. Raises NoLeaderError if there is none.
        """
        return self._run(_node_operations.leader(self._session, wait, timeout))

    def status(
        self, key: str | None = None, *, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> Any:
        """Return what a node reports about itself, or the part of it at a path such as `store.raft.state`.

        If there is no such part, the result is {}.

        `timeout` is in seconds. Raises OperationalError if the node does not answer.
        """
        return self._run(_node_operations.status(self._session, node, key, timeout))

    def ready(
        self,
        *,
        sync: bool = False,
        node: NodeChoice = None,
        wait: float = 5.0,
        timeout: float | None = DEFAULT,
    ) -> Readiness:
        """Return whether a node serves requests, and with `sync` has applied what the leader had committed.

        `wait` and `timeout` are in seconds.
        """
        return self._run(_node_operations.ready(self._session, node, sync, wait, timeout))

    def step_down(
        self, to: str | None = None, *, wait: bool = True, timeout: float | None = DEFAULT
    ) -> None:
        """Transfer the leadership to the node with the id `to`, or to any, and with `wait` wait for it.

        Raises:

        - ProgrammingError: no node has this id, it leads already, or it is a read replica.
        - OutcomeUnknownError: the response was lost; another node may lead now.
        """
        self._run(_node_operations.step_down(self._session, to, wait, timeout))

    def remove_node(self, id: str, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> None:
        """Remove a node from the cluster. It keeps running, and answers reads with its old data.

        Raises:

        - ProgrammingError: no node has this id.
        """
        self._run(_node_operations.remove_node(self._session, id, wait, timeout))

    def snapshot(
        self, *, trailing_logs: int = 0, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> bool:
        """Make a node take a snapshot and keep so many log entries; return False if nothing is new.

        `timeout` is in seconds. Raises OperationalError if the node does not answer.
        """
        return self._run(_node_operations.snapshot(self._session, node, trailing_logs, timeout))

    def track(self, table: str | None = None) -> None:
        """Add triggers that log the changes of a table; without a name, of all tables, also of later ones.

        Transactions then see the writes of other programs as they see the driver's own.

        Raises:

        - ProgrammingError: there is no such table, it is a view or a virtual table, or a transaction is open.
        - AccessDeniedError: the user lacks the permission `query` or `execute`.
        """
        self._run(_node_operations.track(self._session, table))

    def untrack(self, table: str | None = None) -> None:
        """Remove the triggers of `track` from a table; without a name, from all.

        Raises ProgrammingError if a transaction is open.
        """
        self._run(_node_operations.track(self._session, table, stop=True))

    def backup(
        self,
        file: File,
        *,
        fmt: str = "binary",
        compress: bool = False,
        tables: Sequence[str] = (),
        progress: Progress | None = None,
        node: NodeChoice = None,
        timeout: float | None = DEFAULT,
    ) -> int:
        """Copy the database to a file, and return the number of bytes.

        Args:

        - file: a path, or an open binary file. A file at this path is replaced only by a complete backup.
          Its `-wal`, `-shm` and `-journal` are removed.
        - fmt: `binary` (a SQLite file), `delete` (a SQLite file that is not in WAL mode) or `sql`.
        - compress: compress the backup with gzip.
        - tables: copy only these tables; only for `sql`.
        - progress: is called with the number of bytes so far, and the total or None.
        - node: copy the data of this node, which may be older than the leader's.

        Raises:

        - OperationalError: the backup is not complete.
        - ProgrammingError: one of `tables` does not exist, or a program is using the old file.
        - NotSupportedError: SQL would not restore this database.
        """
        form = backup_and_load.BackupFormat(fmt, compress, tables)
        with open_target(file) as target:
            if fmt == "sql":
                with temporary_file() as copy:
                    self._run(
                        backup_and_load.backup(self._session, form, copy, None, node, timeout)
                    )
                    return write_dump(copy, target, tables, compress, progress)
            return self._run(
                backup_and_load.backup(self._session, form, target, progress, node, timeout)
            )

    def load(
        self,
        file: File,
        *,
        check: bool = True,
        progress: Progress | None = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace the complete database by a SQLite file, or run a file of SQL.

        Args:

        - file: a path or an open binary file; it may be compressed with gzip.
        - check: check a SQLite file for damage first, since a damaged one stops every node.
        - progress: is called with the number of bytes so far, and the total.

        Raises:

        - ProgrammingError: the file is not SQLite's and not SQL, or not complete; nothing was sent.
        - NotSupportedError: the SQL would change the server's connection for good; nothing was sent.
        - OutcomeUnknownError: the response was lost; the message says what may have happened.
        """
        _node_operations.check_no_transaction(self._session, "the database is replaced")
        with open_source(file, check=check) as source:
            self._run(backup_and_load.load(self._session, FileUpload(source, progress), timeout))

    def boot(
        self,
        file: File,
        *,
        check: bool = True,
        progress: Progress | None = None,
        node: NodeChoice = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace the database of a single node by a SQLite file of any size. Nodes that join later copy it.

        The arguments and errors are those of `load`.
        """
        _node_operations.check_no_transaction(self._session, "the database is replaced")
        with open_source(file, check=check) as source:
            self._run(
                backup_and_load.boot(self._session, FileUpload(source, progress), node, timeout)
            )
