"""The driver connection that Django exposes as `connection.connection`."""

from __future__ import annotations

from typing import Any, NoReturn

import pyrqlite


class DriverConnection(pyrqlite.Connection):
    """A driver connection that gives advice to packages that take it for a `sqlite3` connection."""

    def backup(self, target: Any, **options: Any) -> NoReturn:
        """Raise NotSupportedError. django-dbbackup's SQLite connector calls this method.

        That connector could not restore a copy, because `sqlite3` writes only to its own
        connections.
        """
        raise pyrqlite.NotSupportedError(
            "sqlite3's backup() is not supported on rqlite, and django-dbbackup's default restore "
            "merges the backup into the existing rows: use `pyrqlite backup`, and restore as "
            "described in docs/guides/backup-and-restore.md"
        )
