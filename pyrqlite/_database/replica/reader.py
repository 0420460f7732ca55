"""A replica, as the reads of `local` see it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from pyrqlite._database import versions
from pyrqlite._database.local.node_file import FileState, NodeFile
from pyrqlite._sql.schema import INTERNAL_PREFIX

if TYPE_CHECKING:
    import apsw

# One row: the position in the log. The version table of a replica has only the clock and the database's number.
POSITION = f"{INTERNAL_PREFIX}position"
_STATE = f"SELECT clock.*, schema_version FROM ({versions.DATABASE_AND_CLOCK}) AS clock, {POSITION}"


class ReplicaReader(NodeFile):
    """The one connection of this process that reads a replica. The tables that it lacks are not in its schema."""

    # A read has found damage. The follower takes it from here.
    is_damaged = False

    def times(self, names: Iterable[str]) -> None:
        """Return None: a replica has no versions."""

    def resume(self) -> None:
        """Let the next read open the file, although an earlier one could not."""
        self._retry_at = 0.0

    def _read_state(self, connection: apsw.Connection) -> FileState:
        return FileState(*connection.execute(_STATE).get)

    def _files(self) -> tuple[int, ...]:
        return ()  # the follower closes this connection before it calls another file fresh

    def _fail(self, error: Exception) -> None:
        import apsw

        super()._fail(error)
        if isinstance(error, (apsw.CorruptError, apsw.NotADBError)):
            self.is_damaged = True
