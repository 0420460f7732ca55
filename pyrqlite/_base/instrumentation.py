"""Record each call's requests and duration, and report them to `pyrqlite.events` listeners.

A call is a flow (a generator of requests). Wrapping the generator captures every request and retry
in both the synchronous and asyncio drivers, without hooks in the transports. Flows are wrapped only
if there are listeners.
"""

import time
from collections.abc import Iterator
from typing import Any

from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._protocol.spool import Spool
from pyrqlite._runtime.logging import in_listener, logger
from pyrqlite._sql.statement_text import normalize, verb_of
from pyrqlite._transport.sans_io import Flow, Response, Send, SendAll, SendResult, Sleep
from pyrqlite.errors import SerializationError
from pyrqlite.events import Call, SentRequest, listeners, running_call


def observed[T](flow: Flow[T], nodes: NodePool) -> Flow[T]:
    """Run `flow`, record its activity in a `Call`, and notify the listeners when it ends."""
    call = Call(time.time())
    began = time.monotonic()
    running_call.set(call)
    try:
        io_operation = next(flow)
        while True:
            sent_at = time.monotonic()
            try:
                io_result: Any = yield io_operation
            except GeneratorExit:
                raise
            except BaseException as error:
                call.requests += _requests(io_operation, error, time.monotonic() - sent_at)
                io_operation = flow.throw(error)
            else:
                call.requests += _requests(io_operation, io_result, time.monotonic() - sent_at)
                io_operation = flow.send(io_result)
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]
    except BaseException as error:
        call.error = error
        if isinstance(error, SerializationError):  # a statement can conflict before the commit
            call.conflicts = call.conflicts or 1
        raise
    finally:
        flow.close()
        running_call.set(None)
        call.seconds = time.monotonic() - began

        if call.statement is not None or call.requests or call.commits or call.lock_seconds:
            call.leader_changes = nodes.take_leader_changes()
            call.normalized = _normalized(call)
            call.operation = verb_of(call.normalized)
            _report(call)


def _requests(
    io_operation: Send | Sleep | SendAll, outcome: Any, seconds: float
) -> Iterator[SentRequest]:
    """Yield a `SentRequest` for each request in an I/O operation."""
    results: list[tuple[Send, Any, float]] = []
    if isinstance(io_operation, Send):
        results = [(io_operation, outcome, seconds)]
    elif isinstance(io_operation, SendAll):
        by_node: dict[object, SendResult] = {}
        if isinstance(outcome, list):
            by_node = {result.node: result for result in outcome}

        for send in io_operation.sends:
            arrived = by_node.get(send.node)
            if arrived is None:
                results.append((send, None, seconds))
            else:
                results.append((send, arrived.outcome, arrived.seconds))

    now = time.time()
    for send, result, elapsed in results:
        request = send.request
        size = request.upload.size if request.upload else len(request.body or b"")
        sent = SentRequest(str(send.node), request.target, now - elapsed, elapsed, size)

        if isinstance(result, Response):
            sent.status = result.status
            sent.received_bytes = len(result.body)
            if isinstance(request.download, Spool) and result.status == 200:
                sent.received_bytes = request.download.size
        elif result is None:
            sent.error = "no response yet"
        else:
            sent.error = str(result) or type(result).__name__
        yield sent


def _normalized(call: Call) -> str:
    if call.statement is not None:
        return normalize(call.statement)
    if call.commits:
        return "COMMIT"
    if call.lock_seconds is not None:
        return "LOCK"
    return ""


def _report(call: Call) -> None:
    """Call the listeners. Log their exceptions, so that the statement does not appear to fail."""
    # A context manager would not do: if a signal handler interrupted it, the log record's traceback
    # would keep it from exiting, and records stay buffered while `in_listener` is set.
    was_in_listener = in_listener.get()
    for listener in tuple(listeners):
        try:
            in_listener.set(True)
            listener(call)
        except Exception:
            logger.exception("a pyrqlite.events listener raised an exception")
        finally:
            in_listener.set(was_in_listener)
