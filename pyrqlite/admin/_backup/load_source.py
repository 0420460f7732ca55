"""Open and identify the file of a load, and stream it as a request body."""

import gzip
import os
import stat
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import IO, BinaryIO

from pyrqlite._sql.schema import PLACEHOLDER_ID
from pyrqlite._transport.sans_io import CHUNK_SIZE, as_local_failure
from pyrqlite.admin._backup.computed_indexes import reindex_statements
from pyrqlite.admin._backup.file_access import (
    File,
    Progress,
    check_binary,
    local_errors_raised,
    open_database,
    temporary_copy,
)
from pyrqlite.admin._backup.integrity import database_size, is_sqlite
from pyrqlite.admin._backup.source_checks import (
    check_integrity,
    check_no_journal,
    check_not_replica,
    check_system_tables,
    refuse_replica,
)
from pyrqlite.admin._sql_files.script_file import (
    ScriptFile,
    check_ending,
    check_settings,
    parse_script,
)
from pyrqlite.admin._sql_files.script_reader import read_commands
from pyrqlite.errors import OperationalError, ProgrammingError

# Takes a file's name, its uncompressed size and whether it is a SQLite file. Raises to refuse it.
type SizeCheck = Callable[[str, int, bool], None]
_GZIP = b"\x1f\x8b"


@dataclass(frozen=True)
class SourceFile:
    """A file to load.

    For a SQL script, `script` has its statements, and `file` is not read again.
    For a SQLite file, `reindex` has the statements that must follow the load.
    """

    file: BinaryIO
    name: str
    size: int
    script: ScriptFile | None = None
    reindex: Sequence[str] = ()

    @property
    def is_database(self) -> bool:
        """Whether the file is a SQLite database rather than a SQL script."""
        return self.script is None

    @property
    def tables(self) -> set[str] | None:
        """The tables that a script changes, or None if the file replaces the database."""
        return None if self.script is None else self.script.tables

    def state(self) -> tuple[int, int] | None:
        """Return a SQLite file's size and modification time, for detecting concurrent writes."""
        if not self.is_database:
            return None
        status = os.fstat(self.file.fileno())
        return status.st_size, status.st_mtime_ns


class FileUpload:
    """Streams a file as a request body.

    `progress` is called before each chunk, so an exception in the callback aborts the upload while
    it is still incomplete.
    """

    def __init__(self, source: SourceFile, progress: Progress | None) -> None:
        self.size = source.size
        self.left = source.size
        self.source = source
        self._file: IO[bytes] = source.file
        self._progress = progress
        self._state = source.state()

    def use_body(self, body: IO[bytes]) -> None:
        """Send `body` instead of the file. Progress is still reported in bytes of the file."""
        self._file = body
        self.size = body.seek(0, os.SEEK_END)
        self.left = self.size

    def without_progress(self) -> FileUpload:
        return FileUpload(self.source, None)

    def begin(self) -> None:
        with as_local_failure():
            self._file.seek(0)
        self.left = self.size

    def read(self, maximum: int = CHUNK_SIZE) -> bytes:
        if not self.left:
            return b""

        with as_local_failure():
            if self._progress is not None:
                total = self.source.size
                self._progress((self.size - self.left) * total // self.size, total)

            chunk = self._file.read(min(maximum, self.left))
            is_last = len(chunk) == self.left
            if not chunk or (is_last and self.source.state() != self._state):
                raise OperationalError(
                    f"{self.source.name} was changed while it was being read: nothing was applied; load it again"
                )

        self.left -= len(chunk)
        return chunk

    def finish(self) -> None:
        """Report final progress after the node has accepted the file."""
        if self._progress is not None:
            self._progress(self.source.size, self.source.size)


@contextmanager
def open_source(
    file: File, *, check: bool = True, check_size: SizeCheck | None = None
) -> Iterator[SourceFile]:
    """Open and decompress a file for loading. Raise ProgrammingError if it is unsafe to load.

    Pipes and file objects are first copied to a temporary file, because the size must be known.
    """
    with local_errors_raised(), ExitStack() as stack:
        is_regular = False
        if isinstance(file, (str, os.PathLike)):
            name = os.fspath(file)
            file = stack.enter_context(open(name, "rb"))
            is_regular = stat.S_ISREG(os.fstat(file.fileno()).st_mode)
        else:
            check_binary(file, "read")
            name = str(getattr(file, "name", "the file"))
        if not is_regular:
            file = stack.enter_context(temporary_copy(file))

        is_compressed = file.read(len(_GZIP)) == _GZIP
        file.seek(0)
        if is_compressed:
            try:
                with gzip.open(file) as packed:
                    file = stack.enter_context(temporary_copy(packed))
            except (EOFError, gzip.BadGzipFile, zlib.error) as error:
                raise ProgrammingError(
                    f"{name} cannot be decompressed: {error}; copy it again, or take another backup"
                ) from None
        elif is_regular:
            check_not_replica(file, name)  # first, because a replica usually has a WAL
            check_no_journal(name)

        yield inspect_source(file, name, check=check, check_size=check_size)


def inspect_source(
    file: BinaryIO, name: str, *, check: bool, check_size: SizeCheck | None = None
) -> SourceFile:
    """Identify and validate a regular file. Raise ProgrammingError if it is unsafe to load."""
    check_not_replica(file, name)

    size = os.fstat(file.fileno()).st_size
    head = file.read(100)
    if not head:
        raise ProgrammingError(f"{name} is empty")

    if check_size is not None:  # before the checks that read the whole file
        check_size(name, size, is_sqlite(head))
    if not is_sqlite(head):
        return SourceFile(file, name, size, _inspect_script(file, name))

    if int.from_bytes(head[68:72]) == PLACEHOLDER_ID:
        raise ProgrammingError(
            f"{name} is the placeholder for a redirected database and has no data: make backups "
            "with `pyrqlite backup`. Nothing was sent."
        )

    wanted = database_size(head)
    if wanted is None or wanted > size:
        detail = "and a damaged header" if wanted is None else f"of {wanted:,}"
        raise ProgrammingError(
            f"{name} is not a complete SQLite file: it has {size:,} bytes {detail}. "
            "Nothing was sent."
        )

    if check:
        check_integrity(file.name, name)
        check_system_tables(file.name, name)

    with open_database(file.name) as database:
        reindex = reindex_statements(database)
    return SourceFile(file, name, size, reindex=reindex)


def _inspect_script(file: BinaryIO, name: str) -> ScriptFile:
    file.seek(0)
    script = parse_script(read_commands(file, name))
    refuse_replica(name, script.own_tables)
    check_ending(script)
    check_settings(script)
    return script
