"""Run program steps on a driver connection, inject their faults, and record their outcomes."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from pyrqlite import Connection, sqlite3
from pyrqlite._client_objects.client_state import state_of
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite._transport.sans_io import Request, RequestKind, Response, ResponseLost, Transport
from pyrqlite.errors import InvalidStatementError, NotSupportedError
from pyrqlite.hooks import sqlite3_hooks
from pyrqlite.node import Node
from tests.conformance.model.program import READ_PRIVATE, Mode, Outcome, Program, py, rows_as_text
from tests.support.clients import write_by_queue
from tests.support.generators.steps import Step
from tests.support.io_modes import ASYNCIO, SYNC, replace_transport, restore_transports

OPTIONS: dict[Mode, dict[str, Any]] = {
    "serializable": {},
    "read committed": {"isolation_level": "READ COMMITTED"},
    "autocommit": {"autocommit": True},
    "sqlite3": {"isolation_level": "DEFERRED"},
    "facade": {"autocommit": False},
}


class Abandoned(Exception):
    """Raised to roll back a `transaction()` block."""


class Client:
    def __init__(
        self, url: str, mode: Mode, program: Program, file: str | None, **extra: Any
    ) -> None:
        io_mode = ASYNCIO if program.asyncio else SYNC
        # With asyncio, each call runs in a new task and would block on a held lock.
        options = {"lock_timeout": 0, **OPTIONS[mode]} if program.asyncio else OPTIONS[mode]
        if program.replica:
            # `freshness` lets a transaction begin on a stale replica, which is the harder case.
            options = {"replica": file, "freshness": 1e6, **options}
        options = {"exactly_once": program.exactly_once, **options, **extra}

        self.connection: Connection
        if mode != "facade":
            self.connection = io_mode.connect(url, **options)
        elif program.asyncio:  # as `sqlite+rqlite://` does
            self.connection = io_mode.connect(url, foreign_keys=program.fk, **options)
            sqlite3_hooks.use_sqlite3_interface(self.connection)
        else:
            self.connection = sqlite3.connect(url, foreign_keys=program.fk, **options)

        if program.calls_python:
            state_of(self.connection._session).define("scalar", "py", 1, py, False)
        self.mode = mode
        self.block: ExitStack | None = None
        self._uses_blocks = program.blocks

    def close(self) -> None:
        self._end("rollback")
        self.connection.close()

    def can_run(self, step: Step) -> bool:
        is_open = self.connection.in_transaction
        if step.sql.startswith(("SAVEPOINT", "RELEASE", "ROLLBACK")):
            return is_open
        if step.call == "queue" and self.mode != "autocommit":
            return False
        if step.call == "executescript" and self.mode == "facade":
            return False  # its statements would join the transaction one by one
        # In a transaction a script would be two steps, since it commits first.
        return step.call not in ("begin", "executescript", "pipeline", "queue") or not is_open

    def run(self, step: Step) -> Outcome:
        try:
            observed = self._run(step)
            if step.keys:
                observed = observed._replace(keys=self._new_keys(step, observed))
            if step.copies_to_private:
                rows = self.connection.execute(READ_PRIVATE).fetchall()
                observed = observed._replace(private_rows=rows_as_text(rows))
        except InvalidStatementError as error:
            observed = Outcome("OperationalError", message=str(error))
        except Exception as error:  # a crash is a difference too, and is shrunk like one
            observed = Outcome(type(error).__name__, message=str(error))
        return observed._replace(in_transaction=self.connection.in_transaction)

    def _run(self, step: Step) -> Outcome:
        connection = self.connection
        match step.call:
            case "execute":
                return self._execute(step)
            case "executemany":
                return Outcome(rowcount=connection.executemany(step.sql, step.parameters).rowcount)
            case "executescript":
                connection.executescript(step.sql)
            case "pipeline":
                with connection.transaction(), connection.pipeline():
                    for sql in step.sql.split("; "):
                        connection.execute(sql)
            case "queue":
                write_by_queue(connection, step.sql, step.parameters)
            case "begin" if step.sql == "immediate":
                connection.execute("BEGIN IMMEDIATE")
            case "begin" if self._uses_blocks:
                self.block = ExitStack()
                self.block.enter_context(connection.transaction())
            case "begin":
                connection.execute("BEGIN")
            case _:
                self._end(step.call)
        return Outcome()

    def _execute(self, step: Step) -> Outcome:
        cursor = self.connection.execute(step.sql, step.parameters)
        columns = tuple(column[0] for column in cursor.description or ())
        rows = rows_as_text(cursor.fetchall() if columns else [], ordered=step.is_ordered)
        try:
            rowid = cursor.lastrowid if step.asks_rowid else None
        except NotSupportedError:
            rowid = None  # the model decides whether it may be unknown
        return Outcome("", rows, columns, cursor.rowcount if step.is_write else None, rowid)

    def _end(self, call: str) -> None:
        block, self.block = self.block, None
        if block is None:
            getattr(self.connection, call)()
            return
        with suppress(Abandoned), block:
            if call == "rollback":
                raise Abandoned

    def _new_keys(self, step: Step, observed: Outcome) -> tuple[int | None, ...]:
        """Return each row's generated key.

        Prefer `lastrowid`, because an extra query would change the driver's state.
        """
        assert step.keys
        tags = step.keys.tags
        is_counted = observed.rowcount != -1
        if len(tags) == 1 and observed.lastrowid and is_counted and "DO UPDATE" not in step.sql:
            return (observed.lastrowid if observed.rowcount else None,)
        was_open = self.connection.in_transaction
        found = dict(self.connection.execute(step.keys.query, (tags[0], tags[-1])).fetchall())
        if not was_open:
            self.connection.rollback()
        return tuple(found.get(tag) for tag in tags)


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
