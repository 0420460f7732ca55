"""The thread pool that serves client connections."""

from __future__ import annotations

import socket
import threading
from contextlib import ExitStack, closing

import pytest

from rqlite_embedded.workers import Task, Workers


@pytest.mark.parametrize("has_input", [True, False])
def test_blocked_tasks_do_not_delay_others(has_input: bool) -> None:
    barrier = threading.Barrier(6, timeout=10)

    def block() -> Task:
        yield None
        barrier.wait()

    with ExitStack() as stack, closing(Workers()) as workers:
        for _ in range(5):
            near, far = map(stack.enter_context, socket.socketpair())
            workers.add(near, block())
            if has_input:
                far.send(b"!")
            else:
                workers.add(near, None)
        barrier.wait()


def test_the_pool_closes_while_a_forked_process_has_its_sockets() -> None:
    workers = Workers()
    with workers._wake_out.dup(), workers._wake_in.dup() as polled:
        workers.close()
        polled.settimeout(10)
        assert polled.recv(1) == b""
