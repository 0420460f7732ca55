"""Complete a database's file for other programs, without waiting until it is on the disk.

An ordinary checkpoint after each web request would triple the waits for the disk. Until `sync`, an
open query keeps SQLite from overwriting the WAL, from which it would recover after a power cut.
"""

import os
from contextlib import suppress

import apsw


class QuickCheckpoints:
    """The checkpoints of an open database. `path` must stay valid, and no write may be running."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._reader = apsw.Connection(path, apsw.SQLITE_OPEN_READONLY)
        self._copier = apsw.Connection(path, apsw.SQLITE_OPEN_READWRITE)
        self._copier.execute("PRAGMA synchronous=OFF; PRAGMA schema_version")
        # Close this after all connections, because that releases their POSIX locks.
        self.descriptor = os.open(path, os.O_RDONLY)

    def run(self) -> None:
        """Copy the WAL's commits to the file, unless another program is using the database."""
        with suppress(apsw.BusyError):
            frames, copied = self._copier.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
            if frames == copied:  # a new query would not use the WAL, and so not keep it
                return

            if self._reader.in_transaction:
                self._reader.execute("ROLLBACK")
            self._reader.execute("BEGIN; PRAGMA schema_version")
            with open(f"{self._path}-wal", "rb") as wal:
                os.fsync(wal)  # not every commit has waited for the disk
            self._copier.wal_checkpoint()

    def sync(self) -> None:
        """Wait until the file is on the disk, and let SQLite reuse the WAL."""
        if self._reader.in_transaction:
            os.fsync(self.descriptor)
            self._reader.execute("ROLLBACK")

    def close(self) -> None:
        """Close the connections, before the database's own."""
        self.sync()
        self._reader.close()
        self._copier.close()
