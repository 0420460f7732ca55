"""The `connection.admin` interface for asyncio connections.

It awaits the flows in `pyrqlite.admin`, and runs file I/O in threads to avoid blocking the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from pyrqlite._cluster.node_info import NodeInfo, Readiness
from pyrqlite._database.state.call_options import DEFAULT
from pyrqlite.admin import _node_operations
from pyrqlite.admin._backup import backup_and_load, raft_log
from pyrqlite.admin._backup.backup_target import open_target, write_dump
from pyrqlite.admin._backup.file_access import File, Progress, temporary_file
from pyrqlite.admin._backup.load_source import FileUpload, open_source
from pyrqlite.admin._node_operations import NodeChoice

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncAdmin"]


class AsyncAdmin:
    """Cluster administration for asyncio, available as `connection.admin`.

    The methods are coroutine versions of the `pyrqlite.admin.Admin` methods. See that class for their
    arguments and exceptions. File I/O and `progress` callbacks run in worker threads.
    """

    def __init__(self, connection: AsyncConnection) -> None:
        self._run = connection._run
        self._session = connection._session

    async def nodes(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> list[NodeInfo]:
        """Return all cluster members, including read-only (non-voting) nodes. See `.Admin.nodes`."""
        return await self._run(_node_operations.nodes(self._session, wait, timeout))

    async def leader(self, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> NodeInfo:
        """Return the current leader. See `.Admin.leader`."""
        return await self._run(_node_operations.leader(self._session, wait, timeout))

    async def status(
        self, key: str | None = None, *, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> Any:
        """Return a node's diagnostic information from the `/status` endpoint. See `.Admin.status`."""
        return await self._run(_node_operations.status(self._session, node, key, timeout))

    async def ready(
        self,
        *,
        sync: bool = False,
        node: NodeChoice = None,
        wait: float = 5.0,
        timeout: float | None = DEFAULT,
    ) -> Readiness:
        """Check whether a node is ready to serve requests, using the `/readyz` endpoint. See `.Admin.ready`."""
        return await self._run(_node_operations.ready(self._session, node, sync, wait, timeout))

    async def step_down(
        self, to: str | None = None, *, wait: bool = True, timeout: float | None = DEFAULT
    ) -> None:
        """Transfer leadership to another node. See `.Admin.step_down`."""
        await self._run(_node_operations.step_down(self._session, to, wait, timeout))

    async def remove_node(
        self, id: str, *, wait: float = 5.0, timeout: float | None = DEFAULT
    ) -> None:
        """Remove a node from the cluster. See `.Admin.remove_node`."""
        await self._run(_node_operations.remove_node(self._session, id, wait, timeout))

    async def promote(self, id: str, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> None:
        """Turn a read-only node into a voter. Do nothing if the node is a voter already. See `.Admin.promote`."""
        await self._run(_node_operations.set_voter(self._session, id, True, wait, timeout))

    async def demote(self, id: str, *, wait: float = 5.0, timeout: float | None = DEFAULT) -> None:
        """Turn a voter into a read-only node. Do nothing if the node is read-only already. See `.Admin.demote`."""
        await self._run(_node_operations.set_voter(self._session, id, False, wait, timeout))

    async def snapshot(
        self, *, trailing_logs: int = 0, node: NodeChoice = None, timeout: float | None = DEFAULT
    ) -> bool:
        """Trigger a Raft snapshot on a node. See `.Admin.snapshot`."""
        flow = _node_operations.snapshot(self._session, node, trailing_logs, timeout)
        return await self._run(flow)

    async def track(self, table: str | None = None) -> None:
        """Install triggers that log changes to a table. See `.Admin.track`."""
        await self._run(_node_operations.track(self._session, table))

    async def untrack(self, table: str | None = None) -> None:
        """Remove the triggers installed by :meth:`track`. See `.Admin.untrack`."""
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
        """Back up the database to a file. See `.Admin.backup`."""
        form = backup_and_load.BackupFormat(fmt, compress, tables)
        async with _in_thread(open_target(file)) as target:
            if fmt != "sql":
                download = backup_and_load.backup(
                    self._session, form, target, progress=progress, at=node, timeout=timeout
                )
                return await self._run(download)

            async with _in_thread(temporary_file()) as copy:
                download = backup_and_load.backup(
                    self._session, form, copy, progress=None, at=node, timeout=timeout
                )
                await self._run(download)

                write = partial(write_dump, copy, target, tables, compress)
                return await _write_in_thread(write, progress)

    async def load(
        self,
        file: File,
        *,
        check: bool = True,
        force: bool = False,
        progress: Progress | None = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace the entire database with a SQLite file, or run a SQL script. See `.Admin.load`."""
        _node_operations.check_no_transaction(self._session, "the database is replaced")

        check_size = raft_log.size_check(self._session, force=force)
        async with _in_thread(open_source(file, check=check, check_size=check_size)) as source:
            upload = FileUpload(source, progress)
            await self._run(backup_and_load.load(self._session, upload, timeout))

        await self._run(raft_log.drop_loaded_file_or_warn(self._session, source, timeout))

    async def boot(
        self,
        file: File,
        *,
        check: bool = True,
        progress: Progress | None = None,
        node: NodeChoice = None,
        timeout: float | None = DEFAULT,
    ) -> None:
        """Replace a single-node cluster's database with a SQLite file of any size. See `.Admin.boot`."""
        _node_operations.check_no_transaction(self._session, "the database is replaced")

        async with _in_thread(open_source(file, check=check)) as source:
            upload = FileUpload(source, progress)
            await self._run(backup_and_load.boot(self._session, upload, node, timeout))


async def _write_in_thread(write: Callable[[Progress], int], progress: Progress | None) -> int:
    """Run `write` in a thread and return its result.

    If the calling task is cancelled, `write` is stopped the next time it reports progress.
    """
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
async def _in_thread[T](context: AbstractContextManager[T]) -> AsyncIterator[T]:
    """Enter and exit a context manager in a thread, to avoid blocking the event loop."""
    stack = ExitStack()
    try:
        yield await _finish_in_thread(lambda: stack.enter_context(context))
    except BaseException as error:
        await _finish_in_thread(partial(stack.__exit__, type(error), error, error.__traceback__))
        raise
    await _finish_in_thread(stack.close)


async def _finish_in_thread[T](function: Callable[[], T]) -> T:
    """Call `function` in a thread, and delay any cancellation until it has finished.

    Cancelling `asyncio.to_thread` would drop a call that is still waiting for a free thread.
    """
    running = asyncio.get_running_loop().run_in_executor(None, function)
    cancellation = None
    while not running.done():
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError as error:
            cancellation = error

    if cancellation is not None:
        raise cancellation from running.exception()
    return running.result()
