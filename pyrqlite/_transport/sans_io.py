"""The vocabulary of I/O: requests, responses, transport errors, and the steps that flows yield.

A *flow* is a generator that decides what to do, and never waits itself. It yields steps: `Send`, `SendAll` or
`Sleep`. A *runner* (`_runner.py`, `aio/_runner.py`) performs each step, and sends or throws the outcome into the
flow, as the step's class says.

Without this separation ("sans I/O") the driver's logic would exist twice, blocking and for asyncio, and could
not be tested without sockets and clocks.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Generator, Hashable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import cache
from operator import attrgetter
from typing import Any, ClassVar, NamedTuple, Protocol, Self, TypeVar
from urllib.parse import quote

from pyrqlite.node import Node

CHUNK_SIZE = 1 << 16


class RequestKind(enum.Enum):
    """What a request is for. That decides which node is asked, and what a failure means.

    `repeatable`: it may be sent again without harm, even if it arrived. `needs_leader`: only the
    leader can answer it.
    """

    READ = ("a read that the leader answers", True, True)
    ANY_NODE = ("a read at the level none, which any node answers itself", True, False)
    AUTO = ("a read at the level auto: read replicas answer it themselves", True, False)
    REPEATABLE_WRITE = ("a write that may be applied twice, or a dry run", True, True)
    WRITE = ("a write, a script, a commit", False, True)
    ADMIN = ("a question about nodes, statements or the schema", True, True)

    def __init__(self, meaning: str, repeatable: bool, needs_leader: bool) -> None:
        self.meaning = meaning
        self.repeatable = repeatable
        self.needs_leader = needs_leader


class LocalFailure(Exception):
    """Reading or writing a local file failed during a request. Transports do not catch this."""


class Upload(Protocol):
    """A request body that is read while it is sent.

    A transport calls `begin`, sends `size` as Content-Length, and reads until b"". It never sends chunks: if a
    chunked body is cut, a node takes it for complete. While `left`, the number of bytes not read yet, is more than
    0, the request cannot have been sent completely.
    """

    size: int
    left: int

    def begin(self) -> None:
        """Go to the first byte. A request may be sent more than once."""

    def read(self, maximum: int = CHUNK_SIZE, /) -> bytes:
        """Return the next bytes; raises LocalFailure."""


class Download(Protocol):
    """Takes the body of a response with status 200 while it arrives. Other bodies are in the Response.

    A transport calls `begin` with the Content-Length, or None, and then `write`.
    """

    def begin(self, length: int | None) -> None:
        """Start, or start again; raises LocalFailure."""

    def write(self, chunk: bytes, /) -> None:
        """Take the next bytes; raises LocalFailure."""


class MergeablePart(Protocol):
    """A request's share of a merged request (`_database/group_commit.py`). Only parts of one `kind` are merged.

    The kind has to tell clusters and users apart. The node and the target of the requests are compared anyway.
    """

    kind: Hashable

    def merge(self, parts: Sequence[Any], request: Request) -> tuple[Request, ResponseSplitter]:
        """Return one request for several parts, and how to split its response. `request` is that of the first."""


# Returns the response that each part would have got alone; None for one that was not run, and has to go alone.
ResponseSplitter = Callable[["Response"], Sequence["Response | None"]]
# The query parameters of a URL. True is a flag without a value; False and None are left out.
Parameters = Mapping[str, str | bool | None]
# Where a socket connects to, as `socket.getaddrinfo` gives it.
Address = tuple[Any, ...]
Watch = Callable[[], Any]  # returns a bool, or an awaitable of one


class _Record:
    """Gives `_replace` to slotted dataclasses. Named tuples would take twice as long to make and to read."""

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]

    def _replace(self, **changes: Any) -> Self:
        """Return a copy with these changes."""
        made = type(self)(*_fields_of(self.__match_args__)(self))
        for name, value in changes.items():
            setattr(made, name, value)
        return made


@cache
def _fields_of(names: tuple[str, ...]) -> Callable[[object], tuple[Any, ...]]:
    return attrgetter(*names)


@dataclass(slots=True)
class Request(_Record):
    """One HTTP request, to any node."""

    method: str
    path: str
    body: bytes | None
    kind: RequestKind
    # For how many seconds the node may send nothing; None waits for ever.
    timeout: float | None
    parameters: Parameters = field(default_factory=dict)
    # A follower answers by a redirect and does not forward the request. Only that proves that it was not applied.
    wants_redirect: bool = False
    # The path and the query, for the first line of the request. It follows from the fields above.
    target: str = ""
    # A streamed body, sent in place of `body`.
    upload: Upload | None = None
    # Receives the body of a response with status 200 while it arrives.
    download: Download | None = None
    # The deadline of the call, by time.monotonic().
    until: float | None = None
    # The request is sent without the credentials.
    is_anonymous: bool = False
    # It gets a new socket, which is closed afterwards, and does not wait for other requests.
    has_own_socket: bool = False
    # A blocking transport calls it very often while it waits, and gives the request up once it returns True.
    is_cancelled: Callable[[], bool] | None = None
    # It goes to one of these addresses of the node. If this is None, the transport looks the host up.
    addresses: tuple[Address, ...] | None = None
    # Set if the request may be merged with concurrent ones.
    part: MergeablePart | None = None
    # Runners set it. While the node does not answer, a transport calls it from time to time (event loops await it),
    # and raises NodeUnresponsive if it returns False.
    watch: Watch | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        if not self.target:
            self.target = target_of(self.path, self.parameters, self.wants_redirect)

    def _replace(self, **changes: Any) -> Self:
        made = _Record._replace(self, **changes)
        if not _OF_TARGET.isdisjoint(changes):
            made.target = target_of(made.path, made.parameters, made.wants_redirect)
        return made

    def is_transfer(self) -> bool:
        """Return whether it is a backup or a load, which gets a connection of its own."""
        return self.upload is not None or (self.download is not None and not self.body)


_OF_TARGET = frozenset({"path", "parameters", "wants_redirect"})


def target_of(path: str, parameters: Parameters, wants_redirect: bool) -> str:
    """Return the `target` of a request."""
    query = [
        name if value is True else f"{name}={quote(value)}"
        for name, value in parameters.items()
        if value
    ]
    if wants_redirect:
        query.append("redirect")
    return f"{path}?{'&'.join(query)}" if query else path


class Headers(Protocol):
    """The headers of a response. Names are in lower case."""

    def get(self, name: str, default: str, /) -> str | None:
        """Return the header's value, or the default."""


@dataclass(slots=True)
class Response(_Record):
    """A node's response."""

    status: int
    headers: Headers
    body: bytes
    node: Node
    # Its connection can carry another request.
    reusable: bool = field(default=False, compare=False)


@dataclass(slots=True)
class Send(_Record):
    """Send the request to the node. The flow is sent a Response, or a TransportError is thrown into it.

    While the node does not answer, the runner runs the flow that `watch` makes from time to time. If that returns
    False, it throws NodeUnresponsive. For that it sets `request.watch`: no other flow may use this request.
    """

    node: Node
    request: Request
    watch: Callable[[], Generator[Any, Any, bool]] | None = None


class Sleep(NamedTuple):
    """Wait for so many seconds, or until `wakeup` is done. Any thread may finish that, and none can cancel it."""

    seconds: float
    wakeup: Future[Any] | None = None


class SendResult(NamedTuple):
    """The outcome of one of several requests, and how many seconds it took."""

    node: Node
    outcome: Response | TransportError
    seconds: float


class SendAll(NamedTuple):
    """Send several repeatable requests at once, and wait at most `seconds`.

    After each result `enough` is called with all results so far. If it returns True, the runner does not wait for
    the others. The flow is sent the list of results, which may be empty; nothing is thrown into it. A request that
    nobody waits for ends by its own `timeout`.
    """

    sends: Sequence[Send]
    seconds: float
    enough: Callable[[Sequence[SendResult]], bool]


T = TypeVar("T")
# What is sent into a flow depends on the step: see the classes above.
Flow = Generator[Send | Sleep | SendAll, Any, T]


class TransportError(Exception):
    """A request failed.

    `sent` is False only if the complete request has provably not left this machine. `timed_out`: the node did not
    answer in time.
    """

    sent = True
    timed_out = False


class NotSent(TransportError):
    """The request was not sent: there was no connection, no address or no TLS."""

    sent = False


class HandshakeAborted(NotSent):
    """The address accepted a connection, and ended it during the handshake of TLS."""


class ResponseLost(TransportError):
    """The request was sent, at least in part, and no complete response came."""

    def __init__(self, *args: object, timed_out: bool = False) -> None:
        super().__init__(*args)
        self.timed_out = timed_out


class NodeUnresponsive(ResponseLost):
    """The node does not answer, and is not just busy."""

    def __init__(self) -> None:
        super().__init__("no answer: the node or its leader is frozen, or cut off")


class NodeSkipped(NotSent):
    """The request waited for a free connection to a node that turned out to be unresponsive."""


class DeadlineExceeded(NotSent):
    """The deadline of the call is over: nothing more is sent to any node."""


def sending_error(request: Request, text: str, *, timed_out: bool) -> TransportError:
    """Return the error for a request that failed after its first byte was sent."""
    is_complete = request.upload is None or request.upload.left == 0
    return ResponseLost(text, timed_out=timed_out) if is_complete else NotSent(text)


class Interrupted(BaseException):
    """Thrown into a flow that is interrupted in the middle of a step. The flow has to end at once.

    `sent`: the step was a request that may have reached the node.
    """

    def __init__(self, sent: bool) -> None:
        super().__init__(sent)
        self.sent = sent


def interrupt(flow: Flow[Any], io_operation: object, cause: BaseException) -> None:
    """End a flow in the middle of `io_operation`, because of a cancellation, a KeyboardInterrupt or the like.

    If the request was not sent yet, transports raise the interruption from a NotSent.
    """
    sent = isinstance(io_operation, Send) and not isinstance(cause.__cause__, NotSent)
    try:
        flow.throw(Interrupted(sent))
    except (Interrupted, StopIteration):
        return
    raise RuntimeError("a flow went on after an interruption")
