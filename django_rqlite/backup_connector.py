"""A connector for django-dbbackup that saves and replaces the whole database.

Each backup's metadata file records the path of this class, so the path must not change.
"""

import tempfile
from collections.abc import Sequence
from typing import IO

from dbbackup import settings
from dbbackup.db.base import BaseDBConnector
from django.core.management import CommandError

_SQLITE_HEADER = b"SQLite format 3\0"


class RqliteConnector(BaseDBConnector):
    """Backs up with `admin.backup`, and restores with `admin.load`."""

    extension = "sqlite3"
    # The commands set these for --no-drop and --schema.
    drop = True
    schemas: Sequence[str] = ()

    def _create_dump(self) -> IO[bytes]:
        # Rows that were deleted from the copy could remain in search indexes and in the change log.
        if self.exclude:
            raise CommandError(
                "an rqlite backup has every table: remove --exclude-tables and the EXCLUDE "
                "setting. To save only some tables, use `manage.py dumpdata --exclude`"
            )

        self.connection.ensure_connection()
        dump = tempfile.TemporaryFile(dir=settings.TMP_DIR)  # noqa: SIM115  # the caller reads it
        try:
            with self.connection.wrap_database_errors:
                self.connection.connection.admin.backup(dump)
        except BaseException:
            dump.close()
            raise

        dump.seek(0)
        return dump

    def _restore_dump(self, dump: IO[bytes]) -> None:
        if self.schemas or not self.drop:
            raise CommandError(
                "an rqlite restore replaces the whole database: remove --no-drop and --schema"
            )

        # `load` would run any other file as a SQL script, on top of the existing rows.
        if dump.read(len(_SQLITE_HEADER)) != _SQLITE_HEADER:
            raise CommandError(
                "the backup is not a SQLite file, so nothing was restored. If it is compressed or "
                "encrypted, pass --uncompress or --decrypt"
            )

        dump.seek(0)
        self.connection.ensure_connection()
        with self.connection.wrap_database_errors:
            self.connection.connection.admin.load(dump)
