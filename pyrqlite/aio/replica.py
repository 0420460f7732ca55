"""`connection.replica` for asyncio: whether the local file answers, how old it is, and a way to wait for it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._replica.readiness import BaseReplicaStatus, wait_until_ready

if TYPE_CHECKING:
    from pyrqlite.aio.connection import AsyncConnection

__all__ = ["AsyncReplicaStatus"]


class AsyncReplicaStatus(BaseReplicaStatus):
    """The state of a connection's replica. Its attributes are always current, and wait for no request."""

    _connection: AsyncConnection

    async def wait(self, timeout: float | None = None) -> bool:
        """Bring the file up to date, and return True once it answers; False after `timeout` seconds.

        Raises AccessDeniedError or InterfaceError if reads would, and OperationalError after the connection's
        `deadline`.
        """
        return await self._connection._run(wait_until_ready(self._connection._session, timeout))
