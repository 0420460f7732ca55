"""Parse HTTP/1 responses for the blocking and asyncio transports.

httptools does the parsing. This module assembles each response and decides whether the connection
is reusable. Its checks prevent a truncated body from being accepted, and extra bytes from being
read as the next response. For speed, a response skips the parser if it arrives in one chunk with
headers that were seen before.
"""

from __future__ import annotations

import re
import sys
from functools import lru_cache
from typing import NoReturn

import httptools

from pyrqlite._transport.sans_io import Download, Headers, Response
from pyrqlite.node import EMBEDDED, Node

# The maximum number of consecutive non-body bytes.
_MAX_OVERHEAD = 1 << 16
_MAX_DIGITS = 20  # in an unpadded Content-Length
# A socket is not reused after a server error. A load balancer may have tied it to a partitioned
# node, whereas a new socket can reach a healthy node.
_SERVER_ERROR_STATUS = 500
_DATE = re.compile(rb"\r\nDate: [\w ,:]{29}(?=\r\n)")


class InvalidResponse(Exception):
    """The response is incomplete or is not valid HTTP."""


def _decoded(headers: dict[bytes, bytes]) -> Headers:
    return {
        name.decode("latin-1"): value.strip().decode("latin-1") for name, value in headers.items()
    }


class ResponseParser:
    """Parses the responses on one connection. HEAD is unsupported; the driver never sends it."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._parser = httptools.HttpResponseParser(self)
        self._response: Response | None = None
        self._rejection: InvalidResponse | None = None
        # Receives the next response's body if the status is 200.
        self.download: Download | None = None
        self._overhead = 0
        self._is_between_responses = True
        # The last 200 response's header bytes, up to the Content-Length value, and their parsed
        # form. A node sends identical headers every time, except for Date, which the driver
        # ignores.
        self._start = b"HTTP/1.1 200 OK\r\nContent-Length: "
        self._last_headers: Headers = {}
        self._reset()

    def _reset(self) -> None:
        self._status = 0  # until the headers are complete
        self._headers: dict[bytes, bytes] = {}
        self._body: list[bytes] = []

    def feed(self, data: bytes) -> Response | None:
        """Parse a chunk, and return the response once it is complete. Raises InvalidResponse."""
        if self._is_between_responses and self.download is None:
            rest = data.removeprefix(self._start)
            length, end, body = rest.partition(b"\r\n\r\n")
            if end and len(rest) < len(data) and length == b"%d" % len(body):
                return Response(200, self._last_headers, body, self._node, True)
            head, end, body = data.partition(b"\r\n\r\n")
            start = head.rstrip(b"0123456789")
            is_complete = end and head[len(start) :] == b"%d" % len(body)
            if is_complete and _DATE.sub(b"", start) == _DATE.sub(b"", self._start):
                self._start = start
                return Response(200, self._last_headers, body, self._node, True)
            if end and (parsed := _parse_head(head)) and parsed[2] == len(body):
                status, headers, _ = parsed
                if status == 200 and start.endswith(b"\r\nContent-Length: "):
                    self._start, self._last_headers = start, headers
                return Response(status, headers, body, self._node, status < _SERVER_ERROR_STATUS)
        return self._feed(data)

    def _feed(self, data: bytes) -> Response | None:
        self._is_between_responses = False
        self._overhead += len(data)
        try:
            self._parse(data)
        except InvalidResponse:
            if self._response is None:
                raise
            self._response.reusable = False  # more bytes follow it
        if self._overhead > _MAX_OVERHEAD:
            raise InvalidResponse("the response headers are too long")
        response, self._response = self._response, None
        self._is_between_responses = response is not None and response.reusable
        return response

    def _parse(self, data: bytes) -> None:
        handled = sys.exception()
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # httptools stores the callback's exception in `__context__`, but Python overwrites it
            # if our caller is inside an `except` block. In that case, raise the rejection that the
            # callback recorded. If there is none, a signal must have interrupted the callback.
            raised = None if error.__context__ is handled else error.__context__
            raise raised or self._rejection or KeyboardInterrupt() from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise InvalidResponse(f"the response is not HTTP ({error}): {data[:40]!r}") from None

    @property
    def is_refusal(self) -> bool:
        """Whether the status is 400 or above.

        The server may then reset the connection, if it did not read the whole request.
        """
        return self._status >= 400

    def end(self) -> Response:
        """Return the response at EOF. Raises InvalidResponse if it is incomplete."""
        if self._status < 200 or self._headers.keys() & {b"content-length", b"transfer-encoding"}:
            raise InvalidResponse("the node closed the connection before its response was complete")
        return self._collect(reusable=False)

    def _collect(self, *, reusable: bool) -> Response:
        body, reusable = b"".join(self._body), reusable and self._status < _SERVER_ERROR_STATUS
        response = Response(self._status, _decoded(self._headers), body, self._node, reusable)
        self.download = None
        self._overhead = 0
        self._reset()
        return response

    def _reject(self, reason: str) -> NoReturn:
        self._rejection = InvalidResponse(reason)
        raise self._rejection

    # httptools callbacks

    def on_message_begin(self) -> None:
        if self._response is not None:
            self._reject("unexpected data after the response")

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.setdefault(name.lower(), value)

    def on_headers_complete(self) -> None:
        self._status = self._parser.get_status_code()
        if self._status < 100 or self._status == 101:
            self._reject(f"unexpected HTTP status {self._status}")
        coding = self._headers.get(b"transfer-encoding")
        if coding is not None and coding.strip().lower() != b"chunked":
            self._reject(f"unsupported transfer coding: {coding!r}")
        if self.download is not None and self._status == 200:
            self.download.begin(None)

    def on_body(self, body: bytes) -> None:
        if self.download is not None and self._status == 200:
            self.download.write(body)
        else:
            self._body.append(body)
        self._overhead = 0

    def on_message_complete(self) -> None:
        if self._status < 200:
            self._reset()  # the final response follows
        else:
            self._response = self._collect(reusable=self._parser.should_keep_alive())


@lru_cache(64)  # shared by connections; also helps if a proxy reorders the headers
def _parse_head(head: bytes) -> tuple[int, Headers, int] | None:
    """Parse a response's status line and headers, and return (status, headers, body length).

    Return None if the response is informational, closes the connection, or has no usable
    Content-Length.
    """
    alone = ResponseParser(EMBEDDED)
    alone._feed(head + b"\r\n\r\n")
    length = alone._headers.get(b"content-length")
    is_reusable = alone._parser.should_keep_alive()
    del alone._parser  # break the reference cycle
    if alone._status < 200 or length is None or not is_reusable or len(length) > _MAX_DIGITS:
        return None
    return alone._status, _decoded(alone._headers), int(length)
