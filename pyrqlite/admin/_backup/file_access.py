"""Open temporary files and SQLite files, for backups, loads and comparisons."""

from __future__ import annotations

import gzip
import io
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO
from urllib.parse import quote

from pyrqlite._transport.sans_io import CHUNK_SIZE, LocalFailure
from pyrqlite.errors import ProgrammingError

if TYPE_CHECKING:
    import apsw


type File = str | os.PathLike[str] | BinaryIO
type Progress = Callable[[int, int | None], object]


@contextmanager
def temporary_file() -> Iterator[BinaryIO]:
    """Open a temporary file that SQLite can open at the same time.

    NamedTemporaryFile does not allow this on Windows.
    """
    with (
        tempfile.TemporaryDirectory(prefix="pyrqlite-") as folder,
        open(os.path.join(folder, "copy"), "w+b") as file,
    ):
        yield file


@contextmanager
def temporary_copy(file: BinaryIO | gzip.GzipFile) -> Iterator[BinaryIO]:
    with temporary_file() as copy:
        shutil.copyfileobj(file, copy, CHUNK_SIZE)
        copy.flush()
        copy.seek(0)
        yield copy


@contextmanager
def local_errors_raised() -> Iterator[None]:
    """Unwrap a LocalFailure and raise the original file error."""
    try:
        yield
    except LocalFailure as failure:
        raise failure.__cause__ or failure from None


def check_binary(file: Any, method: str) -> None:
    if isinstance(file, io.TextIOBase) or not callable(getattr(file, method, None)):
        raise ProgrammingError(f"{file!r} is neither a path nor a file opened in binary mode")


def immutable_uri(path: str) -> str:
    """Return a URI with which SQLite reads a file without locks or journals."""
    real_path = os.fsencode(os.path.realpath(path))
    # For a Windows network share, Path.as_uri() includes a host name, which SQLite rejects.
    return f"file:{quote(real_path, safe='')}?immutable=1"


def open_database(path: str) -> closing[apsw.Connection]:
    """Open a SQLite file as immutable, for integrity checks and full table scans only."""
    import apsw

    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    database = apsw.Connection(immutable_uri(path), flags)

    # A collation may exist only on the server. This stub makes every row sort after the previous
    # row.
    database.collation_needed(lambda _, name: database.create_collation(name, lambda *_: 1))
    return closing(database)
