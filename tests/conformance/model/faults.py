"""Inject a step's faults between the requests of one driver call."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from pyrqlite import Connection
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite._transport.sans_io import Request, RequestKind, Response, ResponseLost, Transport
from pyrqlite.node import Node
from tests.conformance.model.program import Outcome
from tests.support.generators.steps import Step
from tests.support.io_modes import replace_transport, restore_transports


class Faults:
    """A transport that loses a response or lets a rival write, and records what happened.

    A fault does not occur if the call sends too few requests to reach it.
    """

    def __init__(self, step: Step, run_rival: Callable[[Step], Outcome]) -> None:
        self.has_lost_response = False
        # The rival's outcome, depending on whether it ran before or after the commit was applied.
        self.rival_before: Outcome | None = None
        self.rival_after: Outcome | None = None
        self._step = step
        self._run_rival = run_rival
        self._requests = 0
        self._is_applied = False

    @contextmanager
    def injected(self, connection: Connection) -> Iterator[None]:
        """Send the connection's requests through this transport, if the step has faults."""
        if self._step.rival or self._step.lost_response:
            replace_transport(connection, self._wrap)
        try:
            yield
        finally:
            restore_transports()

    def _wrap(self, transport: Transport) -> Transport:
        self._transport = transport
        return self

    def send(self, node: Node, request: Request) -> Response:
        # Lease renewals and leader searches depend on timing, so they must not be counted.
        is_background = threading.current_thread().name.startswith("pyrqlite")
        if is_background or not request.body:
            return self._transport.send(node, request)

        self._requests += 1
        rival = self._step.rival
        if rival and rival.request == self._requests and not _only_releases_locks(request):
            if self._is_applied:
                self.rival_after = self._run_rival(rival.step)
            else:
                self.rival_before = self._run_rival(rival.step)

        response = self._transport.send(node, request)
        if _carries_writes(request) and _has_committed(request, response):
            self._is_applied = True

        if self._step.lost_response == self._requests:
            self.has_lost_response = True
            raise ResponseLost("the model checker dropped the response")
        return response

    def close(self) -> None:
        self._transport.close()


def _only_releases_locks(request: Request) -> bool:
    """Return whether a request releases the locks of a transaction that has already ended.

    The driver no longer renews them, so a rival that delayed this request would take them over.
    """
    return (request.body or b"").startswith(b'[["DELETE FROM _pyrqlite_tickets ')


def _has_committed(request: Request, response: Response) -> bool:
    if response.status != 200:
        return False

    # A chain has deliberate errors, and its COMMIT precedes a ROLLBACK.
    statements = json.loads(request.body or b"[]")
    if "ROLLBACK" in statements:
        return "error" not in json.loads(response.body)["results"][statements.index("ROLLBACK") - 1]
    return b'"error":' not in response.body


def _carries_writes(request: Request) -> bool:
    """Return whether a request applies a transaction's DML, rather than just bookkeeping."""
    body = (request.body or b"").decode()
    bumps_versions = VERSIONS in body and create(VERSIONS) not in body
    return request.kind is RequestKind.WRITE and bumps_versions
