"""`connection.admin` of asyncio connections: nodes, tracking, backups and loading.

It awaits the operations of `pyrqlite.admin`, and uses threads for work on files that would block the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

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
    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncAdmin"]

T = TypeVar("T")


class AsyncAdmin:
    """Administration of a cluster, as `connection.admin`.

    The methods are those of `pyrqlite.admin.Admin`, as coroutines. Threads open, read and write the files,
    and call `progress`.
    """

    def __init__(self, connection: AsyncConnection) -> None:
        self._run = connection._run
        self._session = connection._session

    async def nodes(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> list[NodeInfo]:
        """Return all nodes, voters or not.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.nodes`.
        """
        return await self._run(_node_operations.nodes(self._session, wait, timeout))

    async def leader(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> NodeInfo:
        """Return the leader.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.leader`.
        """
        return await self._run(_node_operations.leader(self._session, wait, timeout))

    async def status(
        self, key: str | None = None, *, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> Any:
        """Return what a node reports about itself, or the part of it at a path.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.status`.
        """
        return await self._run(_node_operations.status(self._session, node, key, timeout))

    async def ready(
        self,
        *,
        sync: bool = False,
        node: NodeChoice = None,
        wait: float = 5.0,
        timeout: float | None = DEFAULT,
    ) -> Readiness:
        """Return whether a node serves requests, and with `sync` has applied what the leader had committed.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.ready`.
        """
        return await self._run(_node_operations.ready(self._session, node, sync, wait, timeout))

    async def step_down(
        self, to: str | None = None, *, wait: bool = True, timeout: float | None = DEFAULT
    ) -> None:
        """Transfer the leadership to the node with the id `to`, or to any, and with `wait` wait for it.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.step_down`.
        """
        await self._run(_node_operations.step_down(self._session, to, wait, timeout))

    async def remove_node(
        self, id: str, *, wait: float = 5.0, timeout: float | None = DEFAULT
    ) -> None:
        """Remove a node from the cluster. It keeps running, and answers reads with its old data.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.remove_node`.
        """
        await self._run(_node_operations.remove_node(self._session, id, wait, timeout))

    async def snapshot(
        self, *, trailing_logs: int = 0, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> bool:
        """Make a node take a snapshot and keep so many log entries; return False if nothing is new.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.snapshot`.
        """
        return await self._run(
            _node_operations.snapshot(self._session, node, trailing_logs, timeout)
        )

    async def track(self, table: str | None = None) -> None:
        """Add triggers that log the changes of a table; without a name, of all tables, also of later ones.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.track`.
        """
        await self._run(_node_operations.track(self._session, table))

    async def untrack(self, table: str | None = None) -> None:
        """Remove the triggers of `track` from a table; without a name, from all.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.untrack`.
        """
        await self._run(_node_operations.track(self._session, table, stop=True))

    async def backup(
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

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.backup`.
        """
        form = backup_and_load.BackupFormat(fmt, compress, tables)
        async with _in_thread(open_target(file)) as target:
            if fmt == "sql":
                async with _in_thread(temporary_file()) as copy:
                    await self._run(
                        backup_and_load.backup(self._session, form, copy, None, node, timeout)
                    )
                    write = partial(write_dump, copy, target, tables, compress)
                    return await _write_in_thread(write, progress)
            return await self._run(
                backup_and_load.backup(self._session, form, target, progress, node, timeout)
            )

    async def load(
        self,
        file: File,
        *,
        check: bool = True,
        progress: Progress | None = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace the complete database by a SQLite file, or run a file of SQL.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.load`.
        """
        _node_operations.check_no_transaction(self._session, "the database is replaced")
        async with _in_thread(open_source(file, check=check)) as source:
            await self._run(
                backup_and_load.load(self._session, FileUpload(source, progress), timeout)
            )

    async def boot(
        self,
        file: File,
        *,
        check: bool = True,
        progress: Progress | None = None,
        node: NodeChoice = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace the database of a single node by a SQLite file of any size. Nodes that join later copy it.

        The arguments, units and errors are those of :meth:`pyrqlite.admin.Admin.boot`.
        """
        _node_operations.check_no_transaction(self._session, "the database is replaced")
        async with _in_thread(open_source(file, check=check)) as source:
            await self._run(
                backup_and_load.boot(self._session, FileUpload(source, progress), node, timeout)
            )


async def _write_in_thread(write: Callable[[Progress], int], progress: Progress | None) -> int:
    """Call `write` in a thread. A cancellation ends it when it next reports its progress."""
    is_abandoned = False

    def report(done: int, total: int | None) -> None:
        if is_abandoned:
            raise asyncio.CancelledError
        if progress is not None:
            progress(done, total)

    writing = asyncio.ensure_future(asyncio.to_thread(write, report))
    try:
        return await asyncio.shield(writing)
    finally:
        is_abandoned = True
        await asyncio.wait([writing])


@asynccontextmanager
async def _in_thread(context: AbstractContextManager[T]) -> AsyncIterator[T]:
    """Enter and leave a context in a thread, so that the event loop goes on."""
    entering = asyncio.ensure_future(asyncio.to_thread(context.__enter__))
    try:
        entered = await asyncio.shield(entering)
    except asyncio.CancelledError as error:
        await asyncio.wait([entering])
        if entering.exception() is None:
            await asyncio.to_thread(context.__exit__, type(error), error, error.__traceback__)
        raise
    try:
        yield entered
    except BaseException as error:
        await asyncio.to_thread(context.__exit__, type(error), error, error.__traceback__)
        raise
    await asyncio.to_thread(context.__exit__, None, None, None)
