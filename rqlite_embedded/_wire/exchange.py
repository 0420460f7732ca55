"""Transport-independent request and response types."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import BinaryIO

from rqlite_embedded._wire.params import Params
from rqlite_embedded._wire.results import Chunks

JSON = "application/json; charset=utf-8"
TEXT = "text/plain; charset=utf-8"
_CHUNK_SIZE = 1 << 16


@dataclass
class ServerRequest:
    """A request with a validated query string and lowercase header names.

    The body starts in `body` and may continue in the file `upload`. `is_gone` returns True once
    the client has stopped waiting. For HTTP requests, a server thread polls `is_gone`. For
    in-process requests (`is_direct`), SQLite's progress handler polls it.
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
        """Return up to `count` bytes from the start of the body without consuming them."""
        if self.upload is not None:
            missing = max(0, count - len(self.body))
            self.body += self.upload.read(missing)
        return self.body[:count]

    def chunks(self) -> Iterator[bytes]:
        """Yield the body in chunks. The body can be read only once."""
        if self.body:
            yield self.body
        if self.upload is not None:
            while chunk := self.upload.read(_CHUNK_SIZE):
                yield chunk

    @property
    def takes_files(self) -> bool:
        """Whether the endpoint accepts a database file as its body."""
        return self.path in ("/db/load", "/boot")

    @property
    def foreign_keys(self) -> bool | None:
        """The `-fk` flag of the process that sends the request, if it shares a `file:` database."""
        flag = self.headers.get("embedded-fk")
        return None if flag is None else flag == "on"

    @property
    def is_text(self) -> bool:
        """Whether the Content-Type is text/plain."""
        return self.headers.get("content-type", "").startswith("text/plain")


@dataclass
class ServerResponse:
    """A response, excluding the headers common to all responses.

    A large response sets `chunks`, which is streamed instead of `body`.
    """

    status: int = 200
    content_type: str = ""
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    chunks: Chunks | None = None


def error(status: int, message: str) -> ServerResponse:
    """Return a plain-text error response."""
    body = f"{message}\n".encode()
    return ServerResponse(status, TEXT, body, {"X-Content-Type-Options": "nosniff"})
