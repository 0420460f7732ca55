"""Flows that are interrupted during an I/O operation, for example by Ctrl-C."""

import json
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import OutcomeUnknownError
from pyrqlite._runner import run
from pyrqlite._transport.sans_io import (
    Flow,
    Interrupted,
    NotSent,
    Request,
    RequestKind,
    Response,
    Send,
    Sleep,
    interrupt,
)
from pyrqlite.node import Node
from tests.support.canned_nodes import Reply, attempts, results

SEND = Send(Node("http", "a", 1), Request("POST", "/", b"", RequestKind.WRITE, None))


def flow(io_operation: Send | Sleep, sent_flags: list[bool]) -> Flow[None]:
    try:
        yield io_operation
    except Interrupted as interrupted:
        sent_flags.append(interrupted.sent)
        raise


def make_raiser(error: BaseException) -> Any:
    def stop(*arguments: object) -> Any:
        raise error

    return stop


@pytest.mark.parametrize(("io_operation", "sent"), [(SEND, True), (Sleep(1.0), False)])
@pytest.mark.parametrize("error", [KeyboardInterrupt(), SystemExit(), RuntimeError("a bug")])
def test_flow_learns_whether_the_request_may_have_been_sent(
    io_operation: Send | Sleep, sent: bool, error: BaseException
) -> None:
    sent_flags: list[bool] = []
    with pytest.raises(type(error)) as caught:
        run(flow(io_operation, sent_flags), make_raiser(error), make_raiser(error))
    assert (caught.value, sent_flags) == (error, [sent])


def test_interruption_before_sending() -> None:
    sent_flags: list[bool] = []
    error = KeyboardInterrupt()
    error.__cause__ = NotSent("not yet")
    with pytest.raises(KeyboardInterrupt):
        run(flow(SEND, sent_flags), make_raiser(error))
    assert sent_flags == [False]


def test_flow_must_not_continue_after_an_interrupt() -> None:
    def stubborn() -> Flow[None]:
        try:
            yield SEND
        except Interrupted:
            yield SEND

    started = stubborn()
    io_operation = next(started)
    with pytest.raises(RuntimeError, match="continued"):
        interrupt(started, io_operation, KeyboardInterrupt())


class Stopping:
    """A transport that raises KeyboardInterrupt for requests to `path`, and denies schema reads."""

    def __init__(self, path: str) -> None:
        self.path = path

    def send(self, node: Node, request: Request) -> Response:
        if request.target.startswith(self.path):
            raise KeyboardInterrupt
        reading = request.target.startswith("/db/query")
        reply = (
            Reply(401)
            if reading
            else results(*[{"rows_affected": 1} for _ in json.loads(request.body or b"[]")])
        )
        return Response(reply.status, reply.headers, reply.body, node)

    def close(self) -> None:
        """This transport holds no resources."""


def connection(transport: Stopping, **options: Any) -> pyrqlite.Connection:
    made = pyrqlite.connect(host="192.0.2.1", autocommit=True, retry=attempts(1), **options)
    made._session.cluster.transport = transport
    made._session.database.schema_cache.put(None)  # so that no request asks for the `-fk` flag
    return made


def test_interrupted_write_is_reported_once() -> None:
    made = connection(Stopping("/db/execute"), exactly_once=False)
    with pytest.raises(KeyboardInterrupt):
        made.execute("DELETE FROM t")
    made._session.cluster.transport = Stopping("/nowhere")
    with pytest.raises(OutcomeUnknownError, match="was interrupted") as caught:
        made.execute("DELETE FROM t")
    assert not caught.value.applied
    assert made.execute("DELETE FROM t").rowcount == 1
    made.close()


def test_interrupted_read_is_not_reported() -> None:
    made = connection(Stopping("/db/query"))
    with pytest.raises(KeyboardInterrupt):
        made.execute("SELECT 1")
    made._session.cluster.transport = Stopping("/nowhere")
    assert made.execute("DELETE FROM t").rowcount == 1
    made.close()


def test_foreign_exception_counts_as_an_interruption() -> None:
    """Signal handlers can raise arbitrary exceptions."""

    class TimeLimit(Exception):
        pass

    class Limited(Stopping):
        def send(self, node: Node, request: Request) -> Response:
            try:
                return super().send(node, request)
            except KeyboardInterrupt:
                raise TimeLimit from None

    made = connection(Limited("/db/execute"), exactly_once=False)
    with pytest.raises(TimeLimit):
        made.execute("DELETE FROM t")
    made._session.cluster.transport = Stopping("/nowhere")
    with pytest.raises(OutcomeUnknownError, match="was interrupted"):
        made.execute("DELETE FROM t")
    made.close()


def test_converter_that_fails_interrupts_nothing() -> None:
    with closing(
        pyrqlite.connect(":memory:", autocommit=True, detect_types=pyrqlite.PARSE_DECLTYPES)
    ) as made:
        made.execute("CREATE TABLE t (day DATE)")
        with pytest.raises(ValueError, match="never"):
            made.execute("INSERT INTO t VALUES ('never') RETURNING day")
        assert made.execute("SELECT count(*) FROM t").fetchone() == (1,)
