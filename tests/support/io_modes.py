"""Blocking wrappers for the asyncio API, so that the same tests can run in both I/O modes."""

import asyncio
import atexit
import functools
import inspect
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack
from dataclasses import dataclass
from typing import Any, cast

import pytest

import pyrqlite
from pyrqlite import Connection, aio
from pyrqlite._transport.sans_io import Request, Response, Transport
from pyrqlite.aio._transports import AsyncTransport
from pyrqlite.aio.admin import AsyncAdmin
from pyrqlite.aio.replica import AsyncReplicaStatus
from pyrqlite.node import Node

SECONDS = 120.0
Sending = Callable[[Node, Request], Coroutine[Any, Any, Response]]


def loop() -> asyncio.AbstractEventLoop:
    """Return the shared event loop, which runs in a background thread."""
    with _starting:
        return _start_loop()


_starting = threading.Lock()


@functools.cache
def _start_loop() -> asyncio.AbstractEventLoop:
    made = asyncio.new_event_loop()
    thread = threading.Thread(target=made.run_forever, name="asyncio test loop", daemon=True)
    thread.start()

    def stop() -> None:
        made.call_soon_threadsafe(made.stop)
        thread.join(SECONDS)
        made.close()

    atexit.register(stop)
    return made


def wait_for[T](awaited: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on the shared event loop and return its result."""
    assert threading.current_thread().name != "asyncio test loop", "the loop would wait for itself"
    return asyncio.run_coroutine_threadsafe(awaited, loop()).result(SECONDS)


class BlockingProxy:
    """Wraps an asyncio driver object, so that its coroutine methods become blocking calls."""

    def __init__(
        self, inner: AbstractAsyncContextManager | AsyncAdmin | AsyncReplicaStatus
    ) -> None:
        self.__dict__["inner"] = inner

    def __getattr__(self, name: str) -> Any:
        return _make_blocking(getattr(self.inner, name))

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "autocommit":
            wait_for(self.inner.set_autocommit(value))
        else:
            setattr(self.inner, name, value)

    def __eq__(self, other: object) -> bool:
        return other is self or other is self.inner

    def __hash__(self) -> int:
        return hash(self.inner)

    def __enter__(self) -> Any:
        return _make_blocking(wait_for(self.inner.__aenter__()))

    def __exit__(self, *error: Any) -> bool | None:
        return wait_for(self.inner.__aexit__(*error))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return wait_for(self.inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


_facades: weakref.WeakKeyDictionary[Any, BlockingProxy] = weakref.WeakKeyDictionary()


def _make_blocking(value: Any) -> Any:
    """Wrap asyncio driver objects and functions for blocking use. Other values pass through."""
    if isinstance(value, (aio.AsyncConnection, aio.AsyncCursor, AsyncAdmin)):
        return _facades.setdefault(value, BlockingProxy(value))
    if isinstance(value, (aio.AsyncStream, aio.AsyncFeed, AsyncReplicaStatus)):
        return BlockingProxy(value)
    if inspect.ismethod(value) or inspect.isfunction(value):
        return functools.partial(_call_blocking, value)
    return value


def _call_blocking(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    if isinstance(result, Coroutine):
        result = wait_for(result)
    elif isinstance(result, AbstractAsyncContextManager) and not isinstance(
        result, aio.AsyncCursor
    ):
        return BlockingProxy(result)
    return _make_blocking(result)


def connect(*args: Any, **options: Any) -> Connection:
    """Open an asyncio connection and wrap it in a `BlockingProxy`."""
    return cast(Connection, _make_blocking(wait_for(_connect(*args, **options))))


async def _connect(*args: Any, **options: Any) -> aio.AsyncConnection:
    return await aio.connect(*args, **options)


def run_transaction[T](
    connection: Connection, function: Callable[[Connection], T], **options: Any
) -> T:
    """Call `aio.run_transaction`, running the blocking `function` in a worker thread."""

    async def run(inner: aio.AsyncConnection) -> T:
        return await asyncio.to_thread(function, _make_blocking(inner))

    return wait_for(aio.run_transaction(connection.inner, run, **options))


class BlockingTransportAdapter:
    """Exposes an asyncio transport through the blocking transport interface."""

    def __init__(self, transport: AsyncTransport, send: Sending | None = None) -> None:
        self._transport = transport
        self._send = send or transport.send

    def send(self, node: Node, request: Request) -> Response:
        return wait_for(self._send(node, request))

    def close(self) -> None:
        wait_for(self._transport.close())


def replace_transport[T: Transport](
    connection: Connection, transport: Callable[[Transport], T]
) -> T:
    """Replace the connection's shared transport with `transport(current_transport)`, and return that.

    In asyncio mode the replacement runs in a worker thread, so it can make blocking database calls.
    """
    if isinstance(connection, BlockingProxy):
        inner: Any = connection.inner._transport
        _undo.callback(vars(inner).pop, "send", None)
        made = transport(BlockingTransportAdapter(inner, inner.send))

        async def send(node: Node, request: Request) -> Response:
            return await asyncio.to_thread(made.send, node, request)

        inner.send = send
        return made

    cluster = connection._session.cluster
    # The cluster object outlives this test if another test has left a connection open.
    _undo.callback(setattr, cluster, "transport", cluster.transport)
    cluster.transport = made = transport(cluster.transport)
    return made


_undo = ExitStack()


def restore_transports() -> None:
    """Undo each `replace_transport`."""
    _undo.close()


class Module:
    """A stand-in for the `pyrqlite` module whose `connect` and `Cursor` use asyncio."""

    connect = staticmethod(connect)
    Cursor = aio.AsyncCursor

    def __getattr__(self, name: str) -> Any:
        return getattr(pyrqlite, name)


@dataclass(frozen=True)
class IOMode:
    """The `connect` and `run_transaction` functions for one I/O mode, sync or asyncio."""

    name: str
    connect: Callable[..., Connection]
    run_transaction: Callable[..., Any]


SYNC = IOMode("sync", pyrqlite.connect, pyrqlite.run_transaction)
ASYNCIO = IOMode("asyncio", connect, run_transaction)


@pytest.fixture(name="io_mode")
def sync_only() -> IOMode:
    """Set `io_mode = sync_only` in a test module to omit its asyncio variants."""
    return SYNC


@pytest.fixture(
    name="io_mode",
    params=[SYNC, pytest.param(ASYNCIO, marks=pytest.mark.slow)],
    ids=lambda io_mode: io_mode.name,
)
def asyncio_is_slow(request: pytest.FixtureRequest) -> IOMode:
    """Set `io_mode = asyncio_is_slow` in a test module to mark its asyncio variants as slow.

    Use this for modules that test only the sans-I/O code shared by both modes.
    """
    return request.param
