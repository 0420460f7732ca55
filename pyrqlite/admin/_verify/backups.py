"""Use backups to find the few rows of a large database that need an exact comparison.

The backups are taken at different times, so a row that differs between them is only a suspect.
Their timing could also hide a difference, in two ways:

- A backup can be stale, because its node lags behind. Each backup must therefore contain a marker
  that was written just before.
- A write can give a follower's diverged row the value that the leader had earlier. The leader is
  therefore backed up both first and last, and the rows that changed in between are suspects too.

The leader's two backups also show the writes by other programs.
"""

import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import apsw
import tenacity

from pyrqlite._database.delivery.backup_request import may_repeat_backup
from pyrqlite.admin._backup.file_access import open_database, temporary_file
from pyrqlite.admin._import.changed_rows import (
    ChangedRows,
    count_rows,
    find_changed_rows,
    merge_changed_rows,
)
from pyrqlite.admin._verify.steps import Step
from pyrqlite.admin._verify.untracked_writes import WriteWatcher
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, OperationalError

# Below this size, reading the rows is fast, and spares the nodes the copy that a backup needs.
_MIN_BYTES = 4_000_000
# Two backups exist at a time. The rest is a reserve: a node may use the same disk, and loses writes
# if it fills up.
_SPACE_FACTOR = 3
_SIZE = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"


class BackupSource(NamedTuple):
    """A node to back up. An `address` of None means the leader."""

    id: str
    connection: Connection
    address: str | None


class Suspects(NamedTuple):
    """The rowids that may differ between the nodes, and the leader's row counts, by table name."""

    rowids: ChangedRows
    row_counts: dict[str, int]


class Marker:
    """A number in a scratch table, which shows whether a backup is recent.

    The table must exist on every node, with 0 in its column `n`.
    """

    def __init__(self, table: str, write: Callable[[str], None]) -> None:
        self._table = table
        self._write = write
        self._number = 0

    def advance(self) -> None:
        """Write the next number. DDL would make the search for untracked writes inconclusive."""
        self._number += 1
        self._write(f"UPDATE {self._table} SET n = {self._number}")

    def is_in(self, path: str) -> bool:
        """Return whether the backup at `path` has the latest number."""
        with open_database(path) as database:
            if not database.table_exists("main", self._table):
                return False
            number = database.execute(f"SELECT n FROM {self._table}").get
            return bool(number == self._number)


def is_large(reader: Connection) -> bool:
    """Return whether the database is large enough for backups to be faster than queries."""
    return _database_size(reader) >= _MIN_BYTES


def compare_backups(
    sources: Sequence[BackupSource],
    tables: Sequence[str],
    marker: Marker | None,
    watcher: WriteWatcher | None,
    step: Step,
) -> Suspects | None:
    """Compare backups of the nodes, of which the leader is the first, and finish `watcher`.

    Return None if that fails, for example without the `backup` permission or on a full disk. The
    caller must then read all rows, which also reports any problem with a node.
    """
    try:
        return _compare_backups(sources, tables, marker, watcher, step)
    except (Error, OSError, apsw.Error, UnicodeError) as error:
        with step(f"Backups cannot be used, so all rows will be read: {error}"):
            return None


def _compare_backups(
    sources: Sequence[BackupSource],
    tables: Sequence[str],
    marker: Marker | None,
    watcher: WriteWatcher | None,
    step: Step,
) -> Suspects:
    leader, *followers = sources
    folder = tempfile.gettempdir()
    needed = _SPACE_FACTOR * _database_size(leader.connection)
    if shutil.disk_usage(folder).free < needed:
        raise OperationalError(f"{folder} has less than {needed:,} bytes free")

    if watcher is not None:
        watcher.start()

    rowids: ChangedRows = dict.fromkeys(tables, frozenset())
    with _backup(leader, marker, step) as first:
        for follower in followers:
            with _backup(follower, marker, step) as other, step("Comparing the backups"):
                changed = find_changed_rows(first, other, tables)
                rowids = merge_changed_rows(rowids, changed)

        if watcher is not None:
            watcher.wait()
        if marker is not None:
            marker.advance()

        with _backup(leader, marker, step) as last, step("Comparing the backups"):
            written = find_changed_rows(first, last, tables)
            rowids = merge_changed_rows(rowids, written)

            with open_database(last) as database:
                row_counts = {
                    table: count_rows(database, table)
                    for table in tables
                    if rowids[table] is not None
                }

            if watcher is not None:
                watcher.finish_with_backups(first, last, written)

    return Suspects(rowids, row_counts)


def _database_size(reader: Connection) -> int:
    [(size,)] = reader.execute(_SIZE).fetchall()
    return int(size)


@contextmanager
def _backup(source: BackupSource, marker: Marker | None, step: Step) -> Iterator[str]:
    """Yield the path of a private, temporary backup of one node."""
    retry = tenacity.Retrying(
        retry=tenacity.retry_if_exception(may_repeat_backup),
        stop=tenacity.stop_after_attempt(2),
        reraise=True,
    )

    with temporary_file() as file:
        for attempt in retry:
            with attempt, step(f"Downloading a backup of {source.id}") as progress:
                file.seek(0)
                file.truncate()
                source.connection.admin.backup(file, node=source.address, progress=progress)
                if marker is not None and not marker.is_in(file.name):
                    raise OperationalError(f"the backup of {source.id} lacks recent writes")
        yield file.name
