"""Telling a failed or truncated backup from other outcomes."""

import io
from contextlib import closing

import apsw
import pytest

from pyrqlite import NoLeaderError, OperationalError, ProgrammingError
from pyrqlite._cluster.failover import send_request
from pyrqlite._database.delivery.backup_request import (
    BACKUP,
    FileSink,
    is_failed_backup,
    may_repeat_backup,
    wait_for_backup,
)
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.node import Node
from tests.support.canned_nodes import CannedReply, Nodes, Reply, cluster


def download(reply: CannedReply) -> None:
    made = cluster()
    Nodes(*[reply] * 4).run(wait_for_backup(lambda: send_request(made, BACKUP), timeout=0))


@pytest.mark.parametrize("page_size", [512, 65536])
def test_only_a_whole_file_is_accepted(page_size: int) -> None:
    with closing(apsw.Connection(":memory:")) as database:
        database.execute(f"PRAGMA page_size = {page_size}; CREATE TABLE note (body)")
        data = database.serialize("main")
    response = Response(200, {}, b"", Node("http", "a", 4001))

    FileSink(io.BytesIO(data)).check_size(response)
    with pytest.raises(OperationalError, match="ended after"):
        FileSink(io.BytesIO(data[:-1])).check_size(response)


@pytest.mark.parametrize(
    ("reply", "is_failed"),
    [(Reply(400, b"disk full"), True), (Reply(400), True), (Reply(500, b"unexpected"), False)],
)
def test_failure_to_make_the_copy(reply: CannedReply, is_failed: bool) -> None:
    with pytest.raises(OperationalError) as caught:
        download(reply)
    assert is_failed_backup(caught.value) is is_failed


def test_error_of_the_client_is_not_blamed_on_the_node() -> None:
    def send(node: Node, request: Request) -> Reply:
        raise ProgrammingError("Cannot operate on a closed database.")

    with pytest.raises(ProgrammingError, match="closed"):
        download(send)


def test_missing_permission_is_not_retried() -> None:
    with pytest.raises(OperationalError) as caught:
        download(Reply(401))
    assert not may_repeat_backup(caught.value)


def test_missing_leader_is_not_a_failure_of_the_copy() -> None:
    error = NoLeaderError("leader not found")
    error.http_status = 503
    assert not is_failed_backup(error)
