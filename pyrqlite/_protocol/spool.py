"""Spool the long strings in a large response to a temporary file as they arrive.

Otherwise a large result would have to fit in memory twice, as bytes and as parsed JSON. A streaming
JSON parser would not help, because it holds each string in memory, and a packed query
(`_plan/packing/packed_query.py`) returns a whole column as one string. `Spool` produces an
*outline*: the same JSON, with each long string replaced by its file position.
"""

import os
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Any

from pyrqlite._protocol.messages import WireResult, WireStatement, loads
from pyrqlite._runtime.fork_safety import fork_barrier, with_lock
from pyrqlite.errors import OperationalError

# Thresholds in bytes. Smaller responses and shorter strings stay in memory.
_LARGE_RESPONSE = 1 << 20
_LONG_TEXT = 1 << 10
# The number of bytes decoded at a time.
_CHUNK_SIZE = 1 << 15
# The JSON encodings of U+FFFD.
_REPLACEMENTS = (b"\\ufffd", "\ufffd".encode())


class SpooledStatement(list[Any]):
    """A wire statement whose result may contain `LongString` objects instead of strings."""

    def __init__(self, wire_statement: WireStatement) -> None:
        super().__init__([wire_statement] if isinstance(wire_statement, str) else wire_statement)


class ScratchFile:
    """A temporary file that is deleted when garbage collected.

    I/O errors are raised as OperationalError.
    """

    _lock: Any

    def __init__(self) -> None:
        with fork_barrier():
            import tempfile  # it is slow to import

        with_lock(self)
        self.size = 0
        with self._in_use():
            self._file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        weakref.finalize(self, self._file.close)

    def append(self, data: bytes) -> range:
        """Append `data` and return its byte range in the file."""
        with self._in_use():
            start = self._file.seek(0, os.SEEK_END)
            self.size = start
            while self.size - start < len(data):
                self.size += self._file.write(data[self.size - start :])
            return range(start, self.size)

    def read(self, span: range) -> bytes:
        """Read a byte range."""
        with self._in_use():
            self._file.seek(span.start)
            return self._file.read(len(span))

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        try:
            with self._lock:
                yield
        except OSError as error:
            raise OperationalError(
                f"could not store a large result in a temporary file ({error}): "
                "set TMPDIR to a writable directory with enough free space"
            ) from error


@dataclass(frozen=True)
class LongString:
    """A JSON string in a file, without its quotes."""

    file: ScratchFile
    span: range
    may_have_replacement: bool  # whether the string may contain U+FFFD

    def __len__(self) -> int:
        return len(self.span)

    def chunks(self) -> Iterator[str]:
        """Yield the decoded string in chunks."""
        waiting: list[bytes] = []
        for start in range(0, len(self.span), _CHUNK_SIZE):
            data = self.file.read(self.span[start : start + _CHUNK_SIZE])

            # Split at a comma, which is never part of an escape sequence or multibyte character.
            head, comma, tail = data.rpartition(b",")
            if comma:
                yield loads(b"".join([b'"', *waiting, head, b',"']))
                waiting = []
            waiting.append(tail)
        yield loads(b"".join([b'"', *waiting, b'"']))


class LazyRows(Sequence[tuple[Any, ...]]):
    """The base class of rows that are decoded on each iteration. Subclasses define `__iter__`."""

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return list(islice(self, *index.indices(len(self))))

        position = range(len(self))[index]  # resolves a negative index, or raises IndexError
        return next(islice(self, position, None))


class Spool:
    """A `Download` target that replaces long JSON strings with references to a temporary file."""

    def __init__(self) -> None:
        self.begin(None)

    @cached_property
    def _file(self) -> ScratchFile:
        return ScratchFile()

    def begin(self, length: int | None) -> None:
        """Reset the spool for a new response, such as a retry on another node."""
        self.size = 0
        self._unread: list[bytes] = []
        self._outline = bytearray()
        # The file offset of the string currently being read, if any.
        self._start: int | None = None
        self._is_in_values = False
        self._last_bytes = b""
        self._has_replacement = False
        self._error: OperationalError | None = None

    def write(self, chunk: bytes, /) -> None:
        """Consume the next chunk of the response."""
        if self._error is not None:
            return

        self.size += len(chunk)
        self._unread.append(chunk)
        if self.size > _LARGE_RESPONSE:
            data = b"".join(self._unread)
            complete = data.rstrip(b"\\")  # an escape may continue in the next chunk
            self._unread = [data[len(complete) :]]
            try:
                self._split(complete)
            except OperationalError as error:
                self._error = error  # raised later, or the transport would blame the node

    def _split(self, data: bytes) -> None:
        """Write a chunk of the response to the temporary file, and add it to the outline.

        In the outline, each long string is replaced by its position in the file.
        """
        offset = self._file.append(data).start

        joined = self._last_bytes + data
        if any(sequence in joined for sequence in _REPLACEMENTS):
            self._has_replacement = True
        self._last_bytes = joined[-5:]

        # Mask the escapes, so that every remaining quote starts or ends a string.
        plain = data.replace(b"\\\\", b"..").replace(b'\\"', b"..")
        place = 0
        while (quote := plain.find(b'"', place)) >= 0:
            if self._start is None:
                self._outline += data[place:quote]
                self._start = offset + quote + 1
            else:
                self._outline += self._outline_of(range(self._start, offset + quote))
                self._start = None
            place = quote + 1

        if self._start is None:
            self._outline += data[place:]

    def _outline_of(self, span: range) -> bytes:
        if self._outline.endswith(b'"values":[['):
            self._is_in_values = True
        elif self._outline.endswith((b"{", b"]],")):  # a key follows
            self._is_in_values = False

        if self._is_in_values and len(span) > _LONG_TEXT:
            return b'{"span":[%d,%d]}' % (span.start, span.stop)
        return b'"%b"' % self._file.read(span)

    def outline(self) -> bytes:
        """Return the response with long strings replaced by file positions.

        Raises OperationalError if writing to the temporary file failed.
        """
        if self._error is not None:
            raise self._error
        return b"".join([self._outline, *self._unread])

    def restore(
        self, wire_statements: Sequence[WireStatement], results: Sequence[WireResult]
    ) -> None:
        """Replace the file positions in `results` with the strings they refer to.

        Results of a `SpooledStatement` get lazy `LongString` objects instead.
        """
        for wire_statement, result in zip(wire_statements, results, strict=False):
            is_spooled = type(wire_statement) is SpooledStatement
            for row in result.values:
                for place, value in enumerate(row):
                    if isinstance(value, dict):
                        text = LongString(self._file, range(*value["span"]), self._has_replacement)
                        row[place] = text if is_spooled else "".join(text.chunks())
