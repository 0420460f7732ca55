"""The two worlds, behind one face: tests written for the blocking driver run over the one of asyncio too."""

from __future__ import annotations

import asyncio
import atexit
import functools
import inspect
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar, cast

import pytest

import pyrqlite
from pyrqlite import Connection, aio
from pyrqlite._transport import Transport
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.aio._transports import AsyncTransport
from pyrqlite.aio.admin import AsyncAdmin
from pyrqlite.aio.replica import AsyncReplicaStatus
from pyrqlite.node import Node

T = TypeVar("T")
SECONDS = 120.0
Sending = Callable[[Node, Request], Coroutine[Any, Any, Response]]


def loop() -> asyncio.AbstractEventLoop:
    """A loop that runs in a thread of its own, for all tests of a process."""
    with _starting:
        return _started()


_starting = threading.Lock()


@functools.cache
def _started() -> asyncio.AbstractEventLoop:
    made = asyncio.new_event_loop()
    thread = threading.Thread(target=made.run_forever, name="asyncio test loop", daemon=True)
    thread.start()

    def stop() -> None:
        made.call_soon_threadsafe(made.stop)
        thread.join(SECONDS)
        made.close()

    atexit.register(stop)
    return made


def wait_for(awaited: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine, which is run in the loop's thread."""
    assert threading.current_thread().name != "asyncio test loop", "the loop would wait for itself"
    return asyncio.run_coroutine_threadsafe(awaited, loop()).result(SECONDS)


class BlockingProxy:
    """An object of asyncio that blocks: what it would have awaited is run in the loop's thread."""

    def __init__(
        self,
        inner: aio.AsyncConnection
        | aio.AsyncCursor
        | aio.AsyncStream
        | aio.AsyncFeed
        | AsyncAdmin
        | AsyncReplicaStatus,
    ) -> None:
        self.__dict__["inner"] = inner

    def __getattr__(self, name: str) -> Any:
        return _blocking(getattr(self.inner, name))

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "autocommit":
            wait_for(self.inner.set_autocommit(value))
        else:
            setattr(self.inner, name, value)

    def __eq__(self, other: object) -> bool:
        return other is self or other is self.inner

    def __hash__(self) -> int:
        return hash(self.inner)

    def __enter__(self) -> BlockingProxy:
        entered: BlockingProxy = _blocking(wait_for(self.inner.__aenter__()))
        return entered

    def __exit__(self, *error: Any) -> None:
        wait_for(self.inner.__aexit__(*error))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return wait_for(self.inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


_facades: weakref.WeakKeyDictionary[Any, BlockingProxy] = weakref.WeakKeyDictionary()


def _blocking(value: Any) -> Any:
    """The value in its blocking form, where it has another."""
    if isinstance(value, (aio.AsyncConnection, aio.AsyncCursor, AsyncAdmin)):
        return _facades.setdefault(value, BlockingProxy(value))
    if isinstance(value, (aio.AsyncStream, aio.AsyncFeed, AsyncReplicaStatus)):
        return BlockingProxy(value)
    if inspect.ismethod(value) or inspect.isfunction(value):
        return functools.partial(_called, value)
    return value


def _called(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    if isinstance(result, Coroutine):
        result = wait_for(result)
    elif isinstance(result, AbstractAsyncContextManager) and not isinstance(
        result, (aio.AsyncCursor, aio.AsyncStream, aio.AsyncFeed)
    ):
        return _block(result)
    return _blocking(result)


@contextmanager
def _block(inner: AbstractAsyncContextManager[None]) -> Iterator[None]:
    """An asynchronous `with`, from without."""
    wait_for(inner.__aenter__())
    try:
        yield
    except BaseException as error:
        if not wait_for(inner.__aexit__(type(error), error, error.__traceback__)):
            raise
    else:
        wait_for(inner.__aexit__(None, None, None))


def connect(*args: Any, **options: Any) -> Connection:
    """An asynchronous connection that blocks."""
    return cast(Connection, _blocking(wait_for(_connect(*args, **options))))


async def _connect(*args: Any, **options: Any) -> aio.AsyncConnection:
    return await aio.connect(*args, **options)


def run_transaction(
    connection: Connection, function: Callable[[Connection], T], **options: Any
) -> T:
    """The asynchronous run_transaction, with a function that blocks, and so runs in a thread."""

    async def run(inner: aio.AsyncConnection) -> T:
        return await asyncio.to_thread(function, _blocking(inner))

    return wait_for(aio.run_transaction(_inner(connection), run, **options))


def _inner(connection: Connection) -> aio.AsyncConnection:
    found = cast(Any, connection).inner
    assert isinstance(found, aio.AsyncConnection)
    return found


class BlockingTransportAdapter:
    """An event loop's transport, as a blocking one."""

    def __init__(self, transport: AsyncTransport, send: Sending | None = None) -> None:
        self._transport = transport
        self._send = send or transport.send

    def send(self, node: Node, request: Request) -> Response:
        return wait_for(self._send(node, request))

    def close(self) -> None:
        wait_for(self._transport.close())


def replace_transport(connection: Connection, transport: Callable[[Transport], Transport]) -> None:
    """Have another transport carry what this connection's cluster is sent, made of the present one.

    For a loop it runs in a thread, and may use connections.
    """
    if isinstance(connection, BlockingProxy):
        inner: Any = _inner(connection)._transport
        _undo.callback(vars(inner).pop, "send", None)
        made = transport(BlockingTransportAdapter(inner, inner.send))

        async def send(node: Node, request: Request) -> Response:
            return await asyncio.to_thread(made.send, node, request)

        inner.send = send
    else:
        cluster = connection._session.cluster
        # The cluster outlives the test if another one has left a connection open.
        _undo.callback(setattr, cluster, "transport", cluster.transport)
        cluster.transport = transport(cluster.transport)


_undo = ExitStack()


def restore_transports() -> None:
    """Undo each `replace_transport`."""
    _undo.close()


class Module:
    """`pyrqlite`, with the other world's `connect`, and the class of cursors that factories get there."""

    connect = staticmethod(connect)
    Cursor = aio.AsyncCursor

    def __getattr__(self, name: str) -> Any:
        return getattr(pyrqlite, name)


@dataclass(frozen=True)
class IOMode:
    """How to connect in one of the worlds, and how to run transactions there."""

    name: str
    connect: Callable[..., Connection]
    run_transaction: Callable[..., Any]


SYNC = IOMode("sync", pyrqlite.connect, pyrqlite.run_transaction)
ASYNCIO = IOMode("asyncio", connect, run_transaction)


@pytest.fixture(name="io_mode")
def sync_only() -> IOMode:
    """For modules whose tests need not run twice: `io_mode = sync_only`."""
    return SYNC


@pytest.fixture(
    name="io_mode",
    params=[SYNC, pytest.param(ASYNCIO, marks=pytest.mark.slow)],
    ids=lambda io_mode: io_mode.name,
)
def asyncio_is_slow(request: pytest.FixtureRequest) -> IOMode:
    """For modules that test only flows, which both worlds share: `io_mode = asyncio_is_slow`."""
    chosen: IOMode = request.param
    return chosen
