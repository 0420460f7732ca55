"""The `connection.replica` status object for synchronous connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._replica.readiness import BaseReplicaStatus, wait_until_ready

if TYPE_CHECKING:
    from pyrqlite.connection import Connection

__all__ = ["ReplicaStatus"]


class ReplicaStatus(BaseReplicaStatus):
    """The status of a local replica. Attributes are live, and reading them sends no request."""

    _connection: Connection

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the replica is up to date and can serve reads. See :doc:`local-reads`.

        Args:
            timeout: The maximum wait in seconds, or None for no limit.

        Returns:
            True if the replica is ready, or False if the wait timed out.

        Raises:
            AccessDeniedError: The user lacks a permission that the replica needs.
            InterfaceError: The replica cannot be used as configured.
            OperationalError: The connection's `deadline` expired.
        """
        return self._connection._run(wait_until_ready(self._connection._session, timeout))
