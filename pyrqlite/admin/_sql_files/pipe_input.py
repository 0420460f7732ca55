"""Read a file or standard input in parts that the script runner can examine as a whole.

A file is one part. So is a pipe, unless its writer pauses: that writer may be waiting for a result,
or may send statements for hours, so the commands that have arrived must run. A part also ends once it
has more than `max_bytes`. A dump cannot run in parts, so a larger one is refused, by its beginning.
"""

import io
import math
import os
import queue
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, BinaryIO

from pyrqlite.admin._sql_files.script_digest import digest
from pyrqlite.admin._sql_files.script_file import ScriptFile, parse_script
from pyrqlite.admin._sql_files.script_progress import ScriptProgress
from pyrqlite.admin._sql_files.script_reader import Command, FileReader, lines_of, read_commands
from pyrqlite.admin._sql_files.script_runner import has_output, is_dump
from pyrqlite.errors import ProgrammingError

_NAME = "<stdin>"
# The seconds that a part waits for more input in total, and at most after a query.
_WAIT = 0.5
_WAIT_AFTER_QUERY = 0.02
# So much of a file shows whether it is a dump.
_HEAD_BYTES = 1_000_000
_CHUNK_BYTES = 65_536


def file_parts(file: BinaryIO, source: str, max_bytes: float) -> Iterator[Iterable[Command]]:
    """Return the commands of a file, up to its `.quit`. Read each part before the next."""
    commands = read_commands(file, source)
    size = os.fstat(file.fileno()).st_size
    if size > max_bytes:
        head = list(_up_to(min(_HEAD_BYTES, max_bytes), commands))
        _refuse_dump(head, f"{source} has {size:,} bytes", max_bytes)
        commands = chain(head, commands)

    parts = (_up_to(max_bytes, chain([first], commands)) for first in commands)
    return parts if file.seekable() else _refusing_dump(parts, source, max_bytes)


def _refusing_dump(
    parts: Iterator[Iterable[Command]], source: str, max_bytes: float
) -> Iterator[Iterable[Command]]:
    """Yield the parts of a file of unknown size, but refuse a dump that outgrows the first."""

    def first_part() -> Iterator[Command]:
        head = []
        size = 0
        for command in next(parts, ()):
            if size <= _HEAD_BYTES:
                head.append(command)
            size += len(command.text)
            yield command
        if size > max_bytes:
            _refuse_dump(head, f"{source} is too long", max_bytes)

    yield first_part()
    yield from parts


def _refuse_dump(head: Iterable[Command], size: str, max_bytes: float) -> None:
    steps = [step for step in parse_script(head).steps if not step.command.is_dot_command]
    if is_dump(ScriptFile(steps)):
        raise ProgrammingError(
            f"{size}, and loading more than {max_bytes:,} can stop the cluster. Nothing was sent. "
            "Split the script, or build a SQLite file from it and restore that file. `pyrqlite "
            "load` lists the commands for that, and sends the script anyway with --force"
        )


def _up_to(max_bytes: float, commands: Iterable[Command]) -> Iterator[Command]:
    size = 0
    for command in commands:
        yield command
        size += len(command.text)
        if size > max_bytes:
            return


def input_parts(max_bytes: float) -> Iterator[Iterable[Command]]:
    """Return the commands on standard input, which is read as UTF-8 whatever the locale is."""
    if not isinstance(sys.stdin, io.TextIOWrapper):  # a caller of `dbshell` has replaced it
        return iter([read_commands((line.encode() for line in sys.stdin), _NAME)])
    if sys.stdin.seekable():
        return file_parts(sys.stdin.buffer, _NAME, max_bytes)
    return _refusing_dump(_pipe_parts(sys.stdin.fileno(), max_bytes), _NAME, max_bytes)


def _pipe_parts(descriptor: int, max_bytes: float) -> Iterator[list[Command]]:
    # Windows cannot wait for a pipe with a timeout, so a thread reads it.
    lines: queue.Queue[bytes | OSError] = queue.Queue(10_000)
    pipe = _ReadAhead(descriptor, max_bytes if max_bytes < math.inf else 0)
    threading.Thread(target=_read_lines, args=(pipe, lines), daemon=True).start()

    reader = FileReader(_NAME)
    part = _Part()
    may_be_large_dump = max_bytes < math.inf
    while not reader.has_quit:
        try:
            line: bytes | OSError | None = lines.get_nowait()
        except queue.Empty:
            line = part.wait_for(lines)

        if isinstance(line, OSError):
            raise line
        if line == b"":
            break

        if line is not None:
            part.add(reader.feed(line))
        if may_be_large_dump and part.size > _HEAD_BYTES and pipe.size > max_bytes:
            _refuse_dump(_up_to(_HEAD_BYTES, part.commands), f"{_NAME} is too long", max_bytes)
            may_be_large_dump = False
        if line is None or part.size > max_bytes:
            may_be_large_dump = False
            yield part.commands
            part = _Part()

    yield part.commands + reader.finish()


class _ReadAhead(io.RawIOBase):
    """A pipe whose first `limit` bytes are fetched at once, so that its `size` is known early.

    It reads the descriptor, because Python could not exit while a thread holds `sys.stdin`'s lock.
    """

    def __init__(self, descriptor: int, limit: float) -> None:
        self.size = 0
        self._descriptor = descriptor
        self._rest = b""
        self._chunks: queue.SimpleQueue[bytes] | None = queue.SimpleQueue()
        threading.Thread(target=self._fetch, args=(self._chunks, limit), daemon=True).start()

    def _fetch(self, chunks: queue.SimpleQueue[bytes], limit: float) -> None:
        with suppress(OSError):  # `readinto` meets the error again
            while self.size <= limit and (chunk := os.read(self._descriptor, _CHUNK_BYTES)):
                self.size += len(chunk)
                chunks.put(chunk)
        chunks.put(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._rest and self._chunks is not None:
            self._rest = self._chunks.get()
            if not self._rest:
                self._chunks = None
        if not self._rest:
            return os.readinto(self._descriptor, buffer)

        count = min(len(buffer), len(self._rest))
        buffer[:count] = self._rest[:count]
        self._rest = self._rest[count:]
        return count


def _read_lines(pipe: _ReadAhead, lines: queue.Queue[bytes | OSError]) -> None:
    try:
        for line in lines_of(io.BufferedReader(pipe, _CHUNK_BYTES)):
            lines.put(line)
    except OSError as error:
        lines.put(error)
    lines.put(b"")


class _Part:
    """The commands that have not run yet."""

    def __init__(self) -> None:
        self.commands: list[Command] = []
        self.size = 0  # in bytes
        self._waited = 0.0
        self._examined = 0
        self._progress = ScriptProgress()
        self._creates = False
        self._has_output = False

    def add(self, commands: list[Command]) -> None:
        for command in commands:
            self.commands.append(command)
            self.size += len(command.text)

    def wait_for(self, lines: queue.Queue[bytes | OSError]) -> bytes | OSError | None:
        """Return the next line, or None if the commands must run first."""
        for step in digest(self.commands[self._examined :]):
            self._progress.add(step)
            self._creates |= step.statement.verb == "CREATE"
            self._has_output |= has_output(step)
        self._examined = len(self.commands)

        # Nobody can see a dump's transaction before it ends, so a slow dump stays whole.
        is_in_dump = self._creates and self._progress.begin is not None and not self._has_output
        if is_in_dump or not self.commands:
            return lines.get()

        started = time.monotonic()
        limit = _WAIT_AFTER_QUERY if self._has_output else _WAIT
        try:
            return lines.get(timeout=max(limit - self._waited, 0))
        except queue.Empty:
            return None
        finally:
            self._waited += time.monotonic() - started
