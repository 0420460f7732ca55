"""The `connection.replica` status object for asyncio connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._replica.readiness import BaseReplicaStatus, wait_until_ready

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncReplicaStatus"]


class AsyncReplicaStatus(BaseReplicaStatus):
    """The status of a local replica. Attributes are live, and reading them sends no request."""

    _connection: AsyncConnection

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the replica is up to date and can serve reads. See :doc:`local-reads`.

        See `pyrqlite.replica.ReplicaStatus.wait` for the argument, result and exceptions.
        """
        return await self._connection._run(wait_until_ready(self._connection._session, timeout))
