"""Group commit: requests that arrive while one of their kind is in flight are sent together in the next one.

Without it, each concurrent write would pay for a request and a Raft entry of its own. Lookups by key, and
identical requests such as loads of the schema, are merged in the same way.

A request that may be merged has a `MergeablePart`, which knows how to merge requests and split the
response. A runner passes
it to this module in place of its transport, and gets a response or a TransportError as if it had gone alone. So
each member of a group has its own failover, retries, deadline and events.

Requests of one kind to one node form a *queue*, and whoever has the queue's turn sends:

    who waits when the turn is free  what happens
    nobody                           the next request is sent at once, by its own thread or task
    one request                      it is sent by its own thread or task
    several                          a *flusher* sends them as one request, and then those that wait by then

A flusher is a thread or a task of its own, so a cancellation or a deadline ends only the member that has it.
In an event loop, a read waits for no request: a flusher takes all that have come in the same round of the loop.
A slow request loses the turn after MAX_WAIT_SECONDS. Threads share their queues, and each event loop has its own
(`aio/_group_commit.py`): a blocking call must never wait for a loop that it may have stopped.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from math import inf
from time import monotonic
from typing import Any, NoReturn

from pyrqlite._fork_safety import start_thread, with_lock
from pyrqlite._transport import reason
from pyrqlite._transport.sans_io import NotSent, Request, Response, ResponseLost, ResponseSplitter
from pyrqlite.node import Node

# A request keeps the turn for at most this many seconds. After that, the next group goes while it is still under
# way.
MAX_WAIT_SECONDS = 0.1
# A request with less time than this cannot afford to wait.
_MIN_TIMEOUT = 1.0
MAX_MEMBERS = 32
# A larger request goes alone, and nobody waits for it.
_MAX_MEMBER_BYTES = 1 << 15
_MAX_BYTES = 1 << 17


class GroupMember:
    """A queued request. Its thread or task sleeps until `wake` is called, or for `seconds_to_wait`."""

    # Sends a request to the node; an event loop awaits the result.
    send: Callable[[Node, Request], Any]
    wake: Callable[[], object] = bool
    # A flusher has taken it, so it may reach the node.
    is_taken = False
    # Its wait is over. Without an outcome it has to send its request itself.
    is_done = False
    outcome: Response | Exception | None = None
    # When it gives up the wait for its group, by monotonic(), if that is before the flusher does.
    end = inf

    def __init__(self, node: Node, request: Request, send: Callable[[Node, Request], Any]) -> None:
        assert request.part is not None
        self.node, self.request, self.send = node, request, send
        self.queue_key = (request.part.kind, node, request.target, request.addresses)

    def finish(self, outcome: Response | Exception | None) -> None:
        """Store the outcome and wake the member, unless its wait is over. With None it sends its request itself."""
        if not self.is_done:
            self.outcome, self.is_done = outcome, True
            self.wake()

    def alone(self) -> Request:
        """Return the member's own request, with its timeout cut to what is left before its deadline."""
        request = self.request
        if request.until is None or request.timeout is None:
            return request
        left = max(request.until - monotonic(), 0.001)
        return request._replace(timeout=min(request.timeout, left))


def may_wait(request: Request) -> bool:
    """Return whether a request may wait for a group: it is small, has time, and has no cancellation callback."""
    return (
        (request.timeout is None or request.timeout >= _MIN_TIMEOUT)
        and len(request.body or b"") <= _MAX_MEMBER_BYTES
        and request.is_cancelled is None
    )


class Coalesced:
    """The `MergeablePart` of identical requests: only one is sent, and all get its response."""

    def __init__(self, *kind: Hashable) -> None:
        self.kind: Hashable = kind

    def merge(
        self, parts: Sequence[Coalesced], request: Request
    ) -> tuple[Request, ResponseSplitter]:
        """Return the first member's request, and a function that gives its response to every member."""
        return request, lambda response: [response] * len(parts)


class Group:
    """The members that a flusher sends as one request."""

    _split: ResponseSplitter | None = None

    def __init__(self, members: Sequence[GroupMember]) -> None:
        self.members = members
        self.node, self.send = members[0].node, members[0].send
        timeouts = [each.request.timeout or inf for each in members]
        untils = [each.request.until or inf for each in members]
        self._timeout, self._until, now = max(timeouts), max(untils), monotonic()
        for member, timeout, until in zip(members, timeouts, untils, strict=True):
            member.is_taken = True
            if timeout < self._timeout or until < inf:
                member.end = min(now + timeout, until)

    def request(self, watch: Callable[[], Any]) -> Request:
        """Return the merged request for all members, with the longest of their timeouts and deadlines."""
        request = self.members[0].request
        if len(self.members) > 1:
            parts: list[Any] = [each.request.part for each in self.members]
            request, self._split = parts[0].merge(parts, request)
        return request._replace(
            timeout=None if self._timeout == inf else self._timeout,
            until=None if self._until == inf else self._until,
            watch=watch,
        )

    def watcher(self) -> GroupMember | None:
        """Return the member whose `watch` decides for all; None if all have left."""
        waiting = [each for each in self.members if not each.is_done]
        return max(waiting, key=lambda each: each.end, default=None)

    def distribute(self, response: Response) -> None:
        """Give each member its share of the response."""
        try:
            shares = [response] if self._split is None else self._split(response)
        except (ValueError, TypeError, LookupError, AttributeError) as error:
            raise ResponseLost(f"the answer to a group is not rqlite's: {error}") from error
        for member, share in zip(self.members, shares, strict=True):
            member.finish(share)

    def fail(self, error: BaseException) -> None:
        """Give each member that still waits its own copy of the error that has ended the request."""
        if not isinstance(error, Exception):  # only the flusher was cancelled
            kind = NotSent if isinstance(error.__cause__, NotSent) else ResponseLost
            error = kind(f"the request of a group has ended: {reason(error)}")
        for member in self.members:
            copy = type(error).__new__(type(error), *error.args)
            vars(copy).update(vars(error))
            copy.__cause__ = error.__cause__
            member.finish(copy)


class _Queue:
    """Who has the turn, since when, and who waits."""

    __slots__ = ("is_exclusive", "owner", "since", "waiting")

    def __init__(self, owner: object, *, is_exclusive: bool = True) -> None:
        self.owner, self.since = owner, monotonic()
        # A group keeps the turn while it is under way.
        self.is_exclusive = is_exclusive
        self.waiting: list[GroupMember] = []

    def is_slow(self) -> bool:
        """Return whether the request that has the turn has to give it up."""
        return monotonic() >= self.since + MAX_WAIT_SECONDS


# Returns the next group of a flusher, or None if it has to end.
NextGroup = Callable[[], Group | None]


class GroupQueues:
    """The queues that are in use. `start` starts a flusher, and returns whether that was possible. Thread safe."""

    _lock: Any

    def __init__(self, start: Callable[[NextGroup], bool]) -> None:
        self._start = start
        self._queues: dict[Hashable, _Queue] = {}
        with_lock(self, lambda queues: queues._queues.clear())

    def join(self, member: GroupMember) -> bool:
        """Return True if the member has the turn; else it waits. `leave` has to follow in any case."""
        with self._lock:
            queue = self._queues.get(member.queue_key)
            if queue is None:
                self._queues[member.queue_key] = _Queue(member)
                return True
            queue.waiting.append(member)
            return False

    def collect(self, member: GroupMember) -> None:
        """Have a flusher take the member as soon as it starts, whatever is under way. `leave` has to follow."""
        with self._lock:
            queue = self._queues.get(member.queue_key)
            if queue is None:
                queue = _Queue(object(), is_exclusive=False)
                if not self._start(partial(self._next_group, member.queue_key, queue.owner)):
                    member.is_done = True
                    return
                self._queues[member.queue_key] = queue
            queue.waiting.append(member)

    def seconds_to_wait(self, member: GroupMember) -> float | None:
        """Return for how long a member may sleep; None if its wait is over. A slow request loses the turn here."""
        flusher = None
        with self._lock:
            now = monotonic()
            if member.is_done:
                return None
            if member.is_taken:
                if now >= member.end:
                    late = reason(TimeoutError(), "answer", member.request.timeout)
                    member.outcome, member.is_done = ResponseLost(late, timed_out=True), True
                seconds = member.end - now
            elif (queue := self._queues.get(member.queue_key)) is None:
                member.is_done = True  # a signal handler has forked
                return None
            else:
                if queue.is_slow():
                    flusher = self._hand_over(member.queue_key, queue)
                seconds = max(queue.since + MAX_WAIT_SECONDS - now, MAX_WAIT_SECONDS / 10)
        self._start_flusher(flusher)
        return None if member.is_done else min(seconds, threading.TIMEOUT_MAX)

    def leave(self, member: GroupMember) -> None:
        """Take a member out of its queue, and pass the turn on if it has that."""
        if member.is_taken and member.is_done:
            return
        with self._lock:
            member.is_done = True
            queue = self._queues.get(member.queue_key)
            if queue is None or member.is_taken:
                return
            if member in queue.waiting:
                queue.waiting.remove(member)
            flusher = self._hand_over(member.queue_key, queue) if queue.owner is member else None
        self._start_flusher(flusher)

    def _hand_over(self, key: Hashable, queue: _Queue) -> NextGroup | None:
        """Give the turn to the waiting members. Return the argument for `_start_flusher`."""
        if not queue.waiting:
            del self._queues[key]
            return None
        queue.owner, queue.since = object(), monotonic()
        if queue.is_exclusive and len(queue.waiting) == 1:
            queue.owner = member = queue.waiting.pop()
            member.finish(None)
            return None
        return partial(self._next_group, key, queue.owner)

    def _start_flusher(self, next_group: NextGroup | None) -> None:
        # Not under the lock: the start waits for the new thread, in which a finalizer may send a request first.
        if next_group is not None and not self._start(next_group):
            dismiss(next_group)

    def _next_group(self, key: Hashable, owner: object) -> Group | None:
        with self._lock:
            queue = self._queues.get(key)
            if queue is None or queue.owner is not owner:
                return None
            if not queue.waiting:
                del self._queues[key]
                return None
            count = size = 0
            for member in queue.waiting[:MAX_MEMBERS]:
                size += len(member.request.body or b"")
                count += size <= _MAX_BYTES
            group = Group(queue.waiting[:count])
            del queue.waiting[:count]
            queue.since = monotonic()
            # A full group need not wait for the one before.
            is_passed = bool(queue.waiting) or not queue.is_exclusive
            flusher = self._hand_over(key, queue) if is_passed else None
        self._start_flusher(flusher)
        return group


def dismiss(next_group: NextGroup) -> None:
    """Let the members of a flusher that does not run send their requests themselves."""
    while group := next_group():
        for member in group.members:
            member.finish(None)


# Threads


class _QueueThreadState(threading.local):
    # A signal handler or a finalizer may send a request meanwhile. It must not wait for what it has interrupted.
    is_in_queue = False


_thread = _QueueThreadState()


def send_in_group(
    node: Node, request: Request, send: Callable[[Node, Request], Response]
) -> Response:
    """Send a request with `send` and return its response. It may be merged with requests of other threads."""
    if _thread.is_in_queue or not may_wait(request) or sys.is_finalizing():
        return send(node, request)
    member = GroupMember(node, request, send)
    try:
        _thread.is_in_queue = True
        if _queues.join(member):
            return send(node, request)
        try:
            bell = threading.Lock()
            bell.acquire()
            member.wake = bell.release
            while (seconds := _queues.seconds_to_wait(member)) is not None:
                if bell.acquire(timeout=seconds):
                    break
        except BaseException as error:
            raise_interruption(_queues, member, error)
        outcome = member.outcome
        if isinstance(outcome, Exception):
            raise outcome
        return outcome or send(node, member.alone())
    finally:
        try:
            _queues.leave(member)
        finally:
            _thread.is_in_queue = False


def raise_interruption(queues: GroupQueues, member: GroupMember, error: BaseException) -> NoReturn:
    """Raise the error that has ended the wait of a member; from NotSent if its request will never be sent."""
    queues.leave(member)
    if member.is_taken:
        raise error
    raise error from NotSent("it was interrupted before it was sent")


def _start_thread(next_group: NextGroup) -> bool:
    return start_thread("pyrqlite groups", _flush, next_group)


def _flush(next_group: NextGroup) -> None:
    _thread.is_in_queue = True
    while group := next_group():
        try:
            group.distribute(group.send(group.node, group.request(partial(_watch, group))))
        except Exception as error:
            group.fail(error)


def _watch(group: Group) -> bool:
    member = group.watcher()
    if member is None or member.request.watch is None:
        return member is not None
    return (
        bool(member.request.watch()) or member.is_done
    )  # its deadline may have cut the watch short


_queues = GroupQueues(_start_thread)
