"""Give a program that reads a placeholder the cluster's data or an error, and redirect `dbshell`.

    the program                                 its purpose     the result
    reads the start of the file                 a header check  the placeholder's bytes
    first reads everything, or over 64 kB       a copy, a hash  the cluster's data
    reads to the end in smaller pieces          a download      OSError at the end
    takes the descriptor or seeks to the end,   a download      OSError
    and then reads everything

A server announces the placeholder's size before it reads, so it would cut the cluster's data short.
"""

import io
import os
import sys
import warnings
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from pyrqlite._facade.database_paths import (
    PLACEHOLDER_SIZE,
    placeholder_path,
    redirected_path,
    routes,
)
from pyrqlite._facade.file_copies import current_file, incomplete_read
from pyrqlite._facade.file_lookups import create_if_due
from pyrqlite._runtime.frames import hides_locals

type _Function = Callable[..., Any]
_SERVER_CHUNK = 64 * 1024  # the most that common web servers read at once
# A large buffer would make a header check look like a large read.
_BUFFER_SIZE = 512
_LAST_BYTE = PLACEHOLDER_SIZE - 1
_CALLER = 3  # the stack level above `open_file` and its `BuiltinWrapper`


def open_file(
    original: _Function,
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Any = None,
) -> Any:
    """Open a file like `open`. For a placeholder, put a `_Placeholder` below the buffer."""
    # The standard function would attribute its two warnings to this module.
    if sys.flags.warn_default_encoding and "b" not in mode:
        encoding = io.text_encoding(encoding, _CALLER)
    if buffering == 1 and "b" in mode:
        message = "line buffering (buffering=1) isn't supported in binary mode"
        warnings.warn(f"{message}, the default buffer size will be used", RuntimeWarning, _CALLER)
        buffering = -1

    create_if_due(file)
    opened = original(file, mode, buffering, encoding, errors, newline, closefd, opener)
    path = _path_of(opened.fileno())
    if path is None or not opened.readable():
        return opened

    # Whoever has opened the descriptor may have asked for its size.
    is_measured = isinstance(file, int) or opener is not None
    if buffering == 0:
        return _Placeholder(opened, path, is_measured, is_buffered=False)

    buffer = opened if "b" in mode else opened.detach()
    raw = _Placeholder(buffer.detach(), path, is_measured, is_buffered=True)
    buffer = type(buffer)(raw, _BUFFER_SIZE)
    if "b" in mode:
        return buffer

    text = io.TextIOWrapper(buffer, encoding, errors, newline)
    vars(text)["mode"] = mode
    return text


class _Placeholder(io.RawIOBase):
    """An open placeholder, which a large first read exchanges for a copy of the cluster's data."""

    def __init__(self, file: io.FileIO, path: str, is_measured: bool, is_buffered: bool) -> None:
        self.name = file.name
        self.mode = file.mode
        # The caller may know the placeholder's size. `file_copies.copyfileobj` reads this too.
        self.is_measured = is_measured
        self._is_buffered = is_buffered
        self._path = path
        self._file = file
        self._is_copy = False
        self._resources = ExitStack()
        self._resources.enter_context(file)

    def readall(self) -> bytes:
        self._download()
        return self._file.readall()

    def readinto(self, buffer: Any) -> int | None:
        view = memoryview(buffer).cast("B")
        if len(view) > _SERVER_CHUNK:
            self._download()

        if self._is_copy:
            return self._file.readinto(view)

        # A buffer reads ahead, and comes back if the program needs more. A program that reads
        # directly would take a short result for the end of the file.
        position = self._file.tell()
        if self._is_buffered and position < _limit(position):
            view = view[: _limit(position) - position]
        _check_range(self._path, position, len(view))
        return self._file.readinto(view)

    def _download(self) -> None:
        if self._is_copy:
            return
        if self.is_measured or self._file.tell() != 0:
            raise incomplete_read(self._path)

        copy = self._resources.enter_context(current_file(self._path))
        self._file = self._resources.enter_context(io.FileIO(copy))
        self._is_copy = True

    def fileno(self) -> int:
        self.is_measured = True
        return self._file.fileno()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence == os.SEEK_END:
            self.is_measured = True
        return self._file.seek(offset, whence)

    def write(self, data: Any) -> int | None:
        return self._file.write(data)

    def truncate(self, size: int | None = None) -> int:
        return self._file.truncate(size)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def writable(self) -> bool:
        return self._file.writable()

    def close(self) -> None:
        self._resources.close()
        super().close()


# Functions that take a descriptor. Their parameters have the standard names.


def read(original: _Function, fd: int, length: int, /) -> Any:
    """Call `os.read`, unless it reaches the end of a placeholder."""
    if path := _path_of(fd):
        _check_range(path, os.lseek(fd, 0, os.SEEK_CUR), length)
    return original(fd, length)


def readv(original: _Function, fd: int, buffers: Any, /) -> Any:
    """Call `os.readv`, unless it reaches the end of a placeholder."""
    if path := _path_of(fd):
        length = sum(memoryview(buffer).nbytes for buffer in buffers)
        _check_range(path, os.lseek(fd, 0, os.SEEK_CUR), length)
    return original(fd, buffers)


def pread(original: _Function, fd: int, length: int, offset: int, /) -> Any:
    """Call `os.pread`, unless it reaches the end of a placeholder."""
    if path := _path_of(fd):
        _check_range(path, offset, length)
    return original(fd, length, offset)


def sendfile(original: _Function, out_fd: int, in_fd: int, *rest: Any, **options: Any) -> Any:
    """Call `os.sendfile`, unless its source is a placeholder."""
    _refuse(in_fd)
    return original(out_fd, in_fd, *rest, **options)


def copy_range(original: _Function, src: int, *rest: Any, **options: Any) -> Any:
    """Call `os.copy_file_range`, unless its source is a placeholder."""
    _refuse(src)
    return original(src, *rest, **options)


def map_file(original: Any, cls: type, fileno: int, length: int, *rest: Any, **options: Any) -> Any:
    """Create an `mmap`, unless it covers a whole placeholder."""
    if length in (0, PLACEHOLDER_SIZE):
        _refuse(fileno)
    return original.__new__(cls, fileno, length, *rest, **options)


def _limit(position: int) -> int:
    """Return the offset of the first byte that a read from `position` must not get."""
    # A check of the file's type may read 8 kB at once. A copy page by page must fail before it has
    # the last page, because it never asks for the odd byte after that.
    return _LAST_BYTE if position == 0 else _LAST_BYTE - 1


def _check_range(path: str, position: int, length: int) -> None:
    if position <= _LAST_BYTE and position + length > _limit(position):
        raise incomplete_read(path)


def _refuse(descriptor: int) -> None:
    if path := _path_of(descriptor):
        raise incomplete_read(path)


def _path_of(descriptor: int) -> str | None:
    try:
        return placeholder_path(os.fstat(descriptor))
    except OSError:  # an anonymous mapping has no status, nor has every descriptor on Windows
        return None


@hides_locals
def run_shell(original: Callable[..., None], client: Any, parameters: Sequence[str]) -> None:
    """Start `pyrqlite shell` if the client's database is redirected."""
    path = redirected_path(client.connection.settings_dict["NAME"])
    if path is None:
        original(client, parameters)
        return

    import subprocess  # these are lazy, to keep child startup fast
    from urllib.parse import parse_qs

    from pyrqlite._facade.placeholder_file import check_placeholder

    check_placeholder(path)
    route = routes[path]

    url = route.url
    query = url.partition("?")[2]
    if "foreign_keys" not in parse_qs(query):  # they are off in the `sqlite3` program
        url += "&foreign_keys=off" if query else "?foreign_keys=off"

    environment = dict(os.environ)
    if password := route.password:
        environment["RQLITE_PASSWORD"] = password() if callable(password) else password

    # Programs that read the output expect the format of the `sqlite3` program.
    mode = "table" if sys.stdout.isatty() else "list"
    command = [sys.executable, "-P", "-m", "pyrqlite", "shell", url, f"--mode={mode}", *parameters]
    subprocess.run(command, env=environment, check=True)
