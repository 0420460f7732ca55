"""Write a backup to a local file, which is replaced only by a complete one."""

import os
import tempfile
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import BinaryIO

from pyrqlite._database.delivery.backup_request import MODE_OFFSET, WAL_MODE
from pyrqlite._transport.sans_io import CHUNK_SIZE, as_local_failure
from pyrqlite.admin._backup.file_access import File, Progress, check_binary, local_errors_raised
from pyrqlite.admin._backup.integrity import SqliteCheck, check_complete, is_sqlite
from pyrqlite.errors import OperationalError, ProgrammingError

_VERSION_OFFSET = 40  # of `schema_version`, in the header


class FileDownload:
    """Streams a backup to a file, checking completeness and reporting progress.

    `mode` is the journal mode that the file gets, as the two bytes of its header. A node's copy has
    a `schema_version` of 1, so the caller sets the real one. Otherwise, clients could mistake the
    schema of one restored backup for the schema of another.
    """

    def __init__(
        self,
        file: BinaryIO,
        progress: Progress | None,
        *,
        compress: bool = False,
        mode: bytes = WAL_MODE,
    ) -> None:
        self.schema_version: int | None = None
        self._mode = mode
        self.done = 0
        self.check = SqliteCheck()
        self._file = file
        self._packer = zlib.compressobj(wbits=31) if compress else None
        self._progress = progress
        self._length: int | None = None
        self._start: int | None = None

    def begin(self, length: int | None) -> None:
        with as_local_failure():
            if self._start is None:
                self._start = self._file.tell() if self._file.seekable() else 0
            elif self.done:
                self._rewind()

        self.done = 0
        self._length = length
        self.check = SqliteCheck()
        if self._packer is not None:
            self._packer = zlib.compressobj(wbits=31)

    def _rewind(self) -> None:
        if not self._file.seekable():
            raise OperationalError(
                f"the backup was interrupted after {self.done:,} bytes and cannot restart because "
                "the file is not seekable: back up again"
            )

        self._file.seek(self._start or 0)
        self._file.truncate()

    def write(self, chunk: bytes) -> None:
        start = len(self.check.head)
        self.check.feed(chunk)

        head = self.check.head
        if start < len(head) and is_sqlite(head):
            chunk = self._edited(head)[start : len(head)] + chunk[len(head) - start :]

        if self._packer is not None:
            chunk = self._packer.compress(chunk)
        self._store(chunk)

    def _edited(self, head: bytes) -> bytes:
        edited = bytearray(head)
        edited[MODE_OFFSET : MODE_OFFSET + 2] = self._mode
        if self.schema_version is not None:
            edited[_VERSION_OFFSET : _VERSION_OFFSET + 4] = self.schema_version.to_bytes(
                4, signed=True
            )
        return bytes(edited)

    def finish(self) -> None:
        """Write the last bytes. Raise OperationalError if the backup is not complete."""
        check_complete(self.check)
        if self._packer is not None:
            self._store(self._packer.flush())

    def _store(self, chunk: bytes) -> None:
        with as_local_failure():
            _write(self._file, chunk)
            self.done += len(chunk)
            if self._progress is None:
                return

            if self._packer is not None:
                total = None  # the compressed size is unknown
            elif self._length is not None:
                total = self._length
            else:
                total = self.check.total
            self._progress(self.done, total)


def _write(file: BinaryIO, chunk: bytes) -> None:
    written = file.write(chunk)
    while written is not None and written < len(chunk):  # raw files allow partial writes
        chunk = chunk[written:]
        written = file.write(chunk)


def write_dump(
    copy: BinaryIO,
    target: BinaryIO,
    tables: Sequence[str],
    compress: bool,
    progress: Progress | None,
) -> int:
    """Write the SQLite file `copy` to `target` as SQL, and return the number of bytes."""
    from pyrqlite.admin._backup.sql_dump import dump

    copy.flush()
    done = 0
    with closing(dump(copy.name, tables)) as statements:
        for chunk in _chunks(statements, compress):
            _write(target, chunk)
            done += len(chunk)
            if progress is not None:
                progress(done, None)
    return done


def _chunks(statements: Iterator[str], compress: bool) -> Iterator[bytes]:
    packer = zlib.compressobj(wbits=31)
    lines = bytearray()
    for statement in statements:
        lines += f"{statement}\n".encode()
        if len(lines) >= CHUNK_SIZE:
            yield packer.compress(lines) if compress else bytes(lines)
            lines.clear()

    if compress:
        yield packer.compress(lines) + packer.flush()
    else:
        yield bytes(lines)


@contextmanager
def open_target(file: File) -> Iterator[BinaryIO]:
    """Open a backup destination for writing.

    For a path, data goes to a temporary file in the same directory. On success, the old journals
    are removed and the destination is replaced atomically. Raises ProgrammingError if another
    program is using the old database and its journals.
    """
    if not isinstance(file, (str, os.PathLike)):
        check_binary(file, "write")
        with local_errors_raised():
            yield file
        file.flush()
        return

    path = os.path.realpath(file)
    if os.path.exists(path) and not os.path.isfile(path):
        raise ProgrammingError(
            f"{os.fspath(file)} is not a regular file: pass another path or an open binary file"
        )

    folder, name = os.path.split(path)
    descriptor, part = tempfile.mkstemp(prefix=f".{name[:100]}.", suffix=".part", dir=folder)
    try:
        with local_errors_raised(), open(descriptor, "wb") as opened:
            yield opened
            opened.flush()
            os.fsync(opened.fileno())
        _remove_journals(path)
        os.replace(part, path)
    except BaseException:
        os.unlink(part)
        raise

    _sync_folder(folder)


def _remove_journals(path: str) -> None:
    """Remove the old database's journals, which SQLite would otherwise apply to the new file."""
    journals = [path + suffix for suffix in ("-wal", "-shm", "-journal")]
    if not any(map(os.path.exists, journals)):
        return

    if os.path.exists(path):
        _recover(path)
    for journal in journals:
        with suppress(FileNotFoundError):
            os.remove(journal)


def _recover(path: str) -> None:
    """Make SQLite recover the database at `path` from its WAL or rollback journal.

    The journals can then be removed without damaging the database.
    """
    import apsw

    try:
        with (
            suppress(apsw.NotADBError, apsw.CorruptError),  # the file is unusable anyway
            closing(apsw.Connection(path, apsw.SQLITE_OPEN_READWRITE)) as database,
        ):
            database.execute("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT").fetchall()
    except apsw.Error as error:
        raise ProgrammingError(
            f"a program may be using {path} ({error}): close it, or choose another name. The file was not replaced"
        ) from error


def _sync_folder(folder: str) -> None:
    """Fsync the directory to make a rename durable."""
    if os.name == "nt":
        return  # Windows cannot open directories, and NTFS journals renames itself

    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
