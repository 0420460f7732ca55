"""After Ctrl-C at any point, the outcome reported by the next statement matches the data."""

import contextlib
import gc
import os
import sys
from collections.abc import Callable
from contextlib import closing
from types import FrameType
from typing import Any

import pytest
import tenacity

import pyrqlite
from pyrqlite import Error, OutcomeUnknownError
from pyrqlite._engine.transaction_control import rollback
from pyrqlite._transport.sans_io import Request, RequestKind, Response
from pyrqlite.connection import Connection
from pyrqlite.node import Node
from tests.support.properties import STEP

# Library code that runs on the driver's behalf can be interrupted too.
CODE = (
    os.path.dirname(pyrqlite.__file__),
    os.path.dirname(tenacity.__file__),
    contextlib.__file__,
)
COUNT = "UPDATE t SET n = n + 1"


class Interrupting:
    """Raise KeyboardInterrupt at one line of the driver's code, and suppress it on exit.

    Python runs signal handlers at function entry, after calls and in loops. An interrupt can
    therefore occur between lines, but not while a function returns or while an error propagates
    out of `Connection._run`.
    """

    def __init__(self, number: int) -> None:
        self._left = number
        self._before: Any = None
        self.happened = False

    def __enter__(self) -> Interrupting:
        gc.disable()  # it closes generators at any point, and would swallow the interrupt
        self._before = sys.gettrace()
        sys.settrace(self._trace)
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> bool:
        sys.settrace(self._before)
        gc.enable()
        assert self.happened is (kind is KeyboardInterrupt)
        return self.happened

    def _trace(self, frame: FrameType, event: str, argument: object) -> Any:
        if not frame.f_code.co_filename.startswith(CODE):
            return None
        leaving = frame.f_code is Connection._run.__code__ and isinstance(sys.exc_info()[1], Error)
        if event == "line" and not leaving:
            self._left -= 1
            if self._left == -1:
                self.happened = True
                raise KeyboardInterrupt
        return self._trace


WORKS: dict[str, Callable[[Connection], object]] = {
    "statement": lambda connection: connection.execute(COUNT),
    "rows": lambda connection: connection.executemany(f"{COUNT} WHERE id = ?", [(1,)]),
    "script": lambda connection: connection.executescript(f"{COUNT};"),
    "returning": lambda connection: connection.execute(f"{COUNT} RETURNING n"),
    "transaction": lambda connection: pyrqlite.run_transaction(
        connection, lambda connection: connection.execute(COUNT)
    ),
}


def connect(*, exactly_once: bool) -> Connection:
    """Connect to a new database with a table `t` in which `n` is 0."""
    connection = pyrqlite.connect(":memory:", autocommit=True, exactly_once=exactly_once)
    connection.executescript(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (1, 0)"
    )
    return connection


def count(connection: Connection) -> int:
    """Return the stored value of `n`."""
    (n,) = connection.execute("SELECT n FROM t").fetchone()
    return int(n)


def previous_outcome(connection: Connection) -> OutcomeUnknownError | None:
    """Run a statement and return the error, if any, that it raises about the previous statement."""
    try:
        connection.execute("SELECT n FROM t")
    except OutcomeUnknownError as error:
        return error
    return None


@pytest.mark.parametrize("exactly_once", [False, True], ids=["plain", "exactly_once"])
@pytest.mark.parametrize("work", WORKS)
@pytest.mark.slow
@pytest.mark.own_process
def test_interrupt_at_every_line(work: str, exactly_once: bool) -> None:
    with closing(connect(exactly_once=exactly_once)) as connection:
        for _ in range(2):  # warm up the caches
            WORKS[work](connection)
        unreported: list[int] = []
        number, before = 0, count(connection)
        while True:
            with Interrupting(number) as interrupting:
                WORKS[work](connection)
            rollback(connection._session)  # Connection.rollback() would discard the outcome
            reported = previous_outcome(connection)
            after = count(connection)  # the outcome is reported only once
            if not interrupting.happened:
                break
            if reported is None and after != before:
                unreported.append(number)
            if reported is not None and exactly_once:
                assert (reported.applied, after) == (True, before + 1)
            number, before = number + STEP, after
        assert (reported, after) == (None, before + 1)
    assert unreported == [], "an applied write was not reported"
    assert number > 100


@pytest.mark.own_process
def test_interrupt_while_reporting_outcome() -> None:
    """The next statement reports the outcome instead."""
    with closing(connect(exactly_once=True)) as connection:
        for _ in range(2):
            connection.execute(COUNT)
        transport: Any = connection._session.cluster.transport
        send = transport.send

        def interrupted(node: Node, request: Request) -> Response:
            response: Response = send(node, request)
            if request.kind is RequestKind.WRITE:
                raise KeyboardInterrupt
            return response

        number, times, happened = 0, 0, True
        while happened:
            transport.send = interrupted
            with pytest.raises(KeyboardInterrupt):
                connection.execute(COUNT)
            transport.send = send
            reported = None
            with Interrupting(number) as interrupting:
                reported = previous_outcome(connection)
            happened = interrupting.happened
            reported = reported or previous_outcome(connection)
            assert reported is not None, number
            assert "a write was interrupted, but it was applied" in str(reported)
            number, times = number + 1, times + 1
        assert count(connection) == times + 2
