"""A parser for HTTP/1 responses.

Small responses come in one piece, with a Content-Length. Reading these takes a tenth of the time of an HTTP
library. The parser refuses everything that is not clearly HTTP/1: a wrong guess could take half a response for a
complete one, or its rest for the next.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache

from pyrqlite._transport.io import Headers

_MOST_HEAD = 1 << 16
_BEGIN = b"HTTP/1."
_STATUS = re.compile(rb"HTTP/1\.([01]) ([1-9]\d{2})(?: [^\r\n]*)?\r\n")
_LENGTH = re.compile(r"[0-9]{1,18}")
_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;[^\r\n]*)?")
_FOLD = re.compile(rb"\r\n[ \t]+")
_SWITCHED = 101
_WITHOUT_BODY = (204, 304)
_OTHER_LINES = rb"(?:(?!(?i:content-length|transfer-encoding|connection)|[ \t])[^\r\n]+\r\n)*"
_PLAIN = re.compile(
    rb"HTTP/1\.1 ([2-9][0-9]{2})(?: [^\r\n]*)?\r\n"
    + _OTHER_LINES
    + rb"(?i:content-length):[ \t]*([0-9]{1,18})[ \t]*\r\n"
    + _OTHER_LINES
    + rb"\r\n"
)


class InvalidResponse(Exception):
    """The response is not HTTP, or not complete."""


@dataclass(slots=True)
class ParsedResponse:
    """A response, and whether the connection can carry another request."""

    status: int
    headers: Headers
    body: bytes
    reusable: bool


class Head:
    """The headers of a response, parsed only when one is asked for."""

    __slots__ = ("_text",)

    def __init__(self, text: bytes) -> None:
        self._text = text

    def get(self, name: str, default: str, /) -> str:
        """Return the header's first value, or the default."""
        return next(self._values(name), default)

    def only(self, name: str) -> str:
        """Return the header's value, or ""; raises InvalidResponse if it has several."""
        values = {*self._values(name)}
        if len(values) > 1:
            raise InvalidResponse(
                f"the node sent several values of {name}: {', '.join(sorted(values))}"
            )
        return values.pop() if values else ""

    def _values(self, name: str) -> Iterator[str]:
        wanted = name.encode()
        for line in self._text.split(b"\r\n"):
            found, colon, value = line.partition(b":")
            if colon and found.strip().lower() == wanted:
                yield value.strip().decode("latin-1")


class ResponseParser:
    """Reads the response to a request. Feed it until it returns the response."""

    def __init__(self, method: str) -> None:
        self._method = method
        self._buffer = bytearray()
        self._status = 0
        self._head: Head | None = None
        self._reusable = True
        # How the body ends: by its length, by its last chunk, or else with the connection.
        self._length: int | None = None
        self._chunked = False
        self._chunks: list[bytes] = []
        self._trailing = False

    def feed(self, data: bytes) -> ParsedResponse | None:
        """Take the next bytes, and return the response if it is complete; raises InvalidResponse."""
        if not self._buffer and self._head is None:
            answer = parse_complete(data, self._method)
            if answer is not None:
                return answer
        self._buffer += data
        if self._head is None and not self._take_head():
            return None
        if self._chunked:
            return self._answer(b"".join(self._chunks)) if self._take_chunks() else None
        if self._length is None or len(self._buffer) < self._length:
            return None
        body = _copied(self._buffer, 0, self._length)
        del self._buffer[: self._length]
        return self._answer(body)

    @property
    def is_refusal(self) -> bool:
        """Whether the status refuses the request. If the node has not read all of it, a reset may follow."""
        return self._status >= 400

    def end(self) -> ParsedResponse:
        """Return the response after the connection was closed; raises InvalidResponse if it is not complete."""
        if self._head is None or self._chunked or self._length is not None:
            raise InvalidResponse("the node closed the connection before its answer was complete")
        self._reusable = False
        return self._answer(bytes(self._buffer))

    def _answer(self, body: bytes) -> ParsedResponse:
        assert self._head is not None
        # If more bytes follow, they belong to no request.
        return ParsedResponse(self._status, self._head, body, self._reusable and not self._buffer)

    def _take_head(self) -> bool:
        while True:
            if not self._buffer.startswith(_BEGIN[: len(self._buffer)]):
                raise InvalidResponse(f"this is not HTTP: {bytes(self._buffer[:40])!r}")
            end = self._buffer.find(b"\r\n\r\n")
            if end < 0:
                if len(self._buffer) > _MOST_HEAD:
                    raise InvalidResponse("the head of the answer has no end")
                return False
            head = bytes(self._buffer[: end + 2])
            del self._buffer[: end + 4]
            line = _STATUS.match(head)
            if line is None:
                raise InvalidResponse(f"this is not a status line: {head[:40]!r}")
            self._status = int(line[2])
            if self._status == _SWITCHED:
                raise InvalidResponse("the node switched to another protocol")
            if self._status >= 200:
                self._begin(head, line[1] == b"1")
                return True

    def _begin(self, head: bytes, keeps: bool) -> None:
        self._head = found = Head(_FOLD.sub(b" ", head))
        connection = found.get("connection", "").lower()
        self._reusable = "close" not in connection and (keeps or "keep-alive" in connection)
        length, coding = found.only("content-length"), found.only("transfer-encoding").lower()
        if length and not _LENGTH.fullmatch(length):
            raise InvalidResponse(f"this is not a length: {length[:40]!r}")
        if self._method == "HEAD" or self._status in _WITHOUT_BODY:
            self._length = 0
        elif coding == "chunked":
            self._chunked = True
            self._reusable = self._reusable and not length
        elif coding:
            raise InvalidResponse(f"this transfer coding was not requested: {coding!r}")
        elif length:
            self._length = int(length)

    def _take_chunks(self) -> bool:
        buffer, at = self._buffer, 0
        try:
            while (end := buffer.find(b"\r\n", at)) >= 0:
                if self._trailing:
                    last, at = end == at, end + 2
                    if last:
                        return True
                    continue
                size_line = _SIZE.fullmatch(buffer, at, end)
                if size_line is None:
                    raise InvalidResponse(
                        f"this is not the length of a chunk: {bytes(buffer[at:end][:20])!r}"
                    )
                size = int(size_line[1], 16)
                if size == 0:
                    self._trailing, at = True, end + 2
                    continue
                start = end + 2
                if len(buffer) < start + size + 2:
                    return False
                if buffer[start + size : start + size + 2] != b"\r\n":
                    raise InvalidResponse("a chunk does not have the length that it announces")
                self._chunks.append(_copied(buffer, start, start + size))
                at = start + size + 2
            if len(buffer) - at > _MOST_HEAD:
                raise InvalidResponse("a line between the chunks has no end")
            return False
        finally:
            del buffer[:at]


def parse_complete(data: bytes, method: str) -> ParsedResponse | None:
    """Return the response if `data` is a complete one in the most common form, else None."""
    end = data.find(b"\r\n\r\n") + 4
    plain = _plain_head(data[:end])
    if plain is None or method == "HEAD":
        return None
    status, head, length = plain
    return ParsedResponse(status, head, data[end:], True) if len(data) == end + length else None


@lru_cache(maxsize=32)  # within a second, the heads of a node differ in the length only
def _plain_head(text: bytes) -> tuple[int, Head, int] | None:
    """Return status, headers and the length of the body; None if the head does not have the most common form."""
    plain = _PLAIN.fullmatch(text)
    if plain is None or int(plain[1]) in _WITHOUT_BODY:
        return None
    return int(plain[1]), Head(text), int(plain[2])


def _copied(buffer: bytearray, start: int, end: int) -> bytes:
    with memoryview(buffer) as view, view[start:end] as part:
        return bytes(part)
