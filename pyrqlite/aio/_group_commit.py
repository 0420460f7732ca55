"""Group commit and read batching for tasks on the same event loop.

The merging rules live in `_database/group_commit.py`; this module implements the asyncio waits. A
dedicated task sends each merged request, so cancelling one caller does not affect the others.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial

from pyrqlite._database.group_commit import (
    Group,
    GroupMember,
    GroupQueues,
    NextGroup,
    dismiss,
    may_wait,
    raise_interruption,
)
from pyrqlite._transport.event_loop import complete
from pyrqlite._transport.sans_io import Request, RequestKind, Response
from pyrqlite.node import Node

_READS = (RequestKind.READ, RequestKind.ANY_NODE, RequestKind.AUTO)


async def send_in_group(
    node: Node, request: Request, send: Callable[[Node, Request], Awaitable[Response]]
) -> Response:
    """Send a request and return its response. It may be merged with the requests of other tasks."""
    if not may_wait(request):
        return await send(node, request)

    # Store the queues on the loop, so that an unclosed loop can still be garbage collected.
    loop = asyncio.get_running_loop()
    queues: GroupQueues | None = vars(loop).get("_pyrqlite_queues")
    if queues is None:
        queues = GroupQueues(partial(_start_task, loop, set()))
        vars(loop)["_pyrqlite_queues"] = queues

    member = GroupMember(node, request, send)
    try:
        is_read = request.kind in _READS
        if is_read:
            queues.collect(member)
        elif queues.join(member):
            return await send(node, request)

        try:
            while not member.is_done:
                woken = loop.create_future()
                member.wake = partial(complete, woken)
                if is_read and request.until is None:  # the group enforces the same timeout
                    await woken
                    continue

                seconds = queues.seconds_to_wait(member)
                if seconds is not None:
                    timer = loop.call_later(seconds, member.wake)
                    try:
                        await woken
                    finally:
                        timer.cancel()
        except BaseException as error:
            raise_interruption(queues, member, error)

        outcome = member.outcome
        if isinstance(outcome, Exception):
            raise outcome
        if outcome:
            return outcome
        return await send(node, member.alone())
    finally:
        queues.leave(member)


def _start_task(
    loop: asyncio.AbstractEventLoop, running: set[asyncio.Task[None]], next_group: NextGroup
) -> bool:
    if not loop.is_running():
        return False

    # Bypass the loop's task factory. An eager factory would start the task immediately, and the
    # task would take its group from the queue while the caller is still modifying the queue.
    task = asyncio.Task(_flush(next_group), loop=loop, name="pyrqlite groups", context=Context())
    running.add(task)
    task.add_done_callback(partial(_end_task, running, next_group))
    return True


def _end_task(
    running: set[asyncio.Task[None]], next_group: NextGroup, task: asyncio.Task[None]
) -> None:
    running.discard(task)
    if task.cancelled():
        dismiss(next_group)


async def _flush(next_group: NextGroup) -> None:
    while group := next_group():
        try:
            request = group.request(partial(_watch, group))
            group.distribute(await group.send(group.node, request))
        except BaseException as error:
            group.fail(error)
            if not isinstance(error, Exception):
                raise


async def _watch(group: Group) -> bool:
    member = group.watcher()
    if member is None:
        return False
    if member.request.watch is None:
        return True

    # The member's deadline may have ended the watch early.
    return await member.request.watch() or member.is_done
