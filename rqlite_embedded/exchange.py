"""What goes in and out of the API, apart from any transport."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import BinaryIO

from .params import Params
from .results import Chunks

JSON = "application/json; charset=utf-8"
TEXT = "text/plain; charset=utf-8"
_CHUNK_SIZE = 1 << 16


@dataclass
class ServerRequest:
    """A request whose query string is valid. Names in ``headers`` are in lower case.

    ``upload`` holds the body where it is large, and what ``body`` holds comes before it.
    ``is_gone`` tells whether the client still waits for the answer. A thread of the HTTP server asks it,
    unless the request ``is_direct``: a call in this process.
    """

    method: str
    path: str
    params: Params
    headers: Mapping[str, str]
    body: bytes = b""
    upload: BinaryIO | None = None
    is_gone: Callable[[], bool] | None = None
    is_direct: bool = False

    def peek(self, count: int) -> bytes:
        """Return the first bytes of the body, which stay there; fewer if it ends before."""
        if self.upload is not None:
            self.body += self.upload.read(max(0, count - len(self.body)))
        return self.body[:count]

    def chunks(self) -> Iterator[bytes]:
        """Yield the body, once."""
        if self.body:
            yield self.body
        if self.upload is not None:
            yield from iter(lambda: self.upload.read(_CHUNK_SIZE), b"")  # type: ignore[union-attr]

    def close(self) -> None:
        """Remove the file of a large body."""
        if self.upload is not None:
            self.upload.close()

    @property
    def is_text(self) -> bool:
        """Whether the body is declared to be plain text."""
        return self.headers.get("content-type", "").startswith("text/plain")


@dataclass
class ServerResponse:
    """A response without the headers that all responses share.

    ``chunks`` are a large body, in the place of ``body``.
    """

    status: int = 200
    content_type: str = ""
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    chunks: Chunks | None = None


# a function waits for a write that is submitted
PendingResponse = ServerResponse | Callable[[], ServerResponse]


def complete(pending_response: PendingResponse) -> ServerResponse:
    """Return the response, after waiting for it if necessary."""
    return pending_response() if callable(pending_response) else pending_response


def error(status: int, message: str) -> ServerResponse:
    """Return an error as plain text."""
    return ServerResponse(
        status, TEXT, f"{message}\n".encode(), {"X-Content-Type-Options": "nosniff"}
    )
