"""Canned responses to backup requests."""

from collections.abc import Callable
from contextlib import closing

import apsw

from pyrqlite._transport.sans_io import Request
from pyrqlite.node import Node
from tests.support.canned_nodes import Reply


def _empty_database() -> bytes:
    with closing(apsw.Connection(":memory:")) as database:
        database.execute("PRAGMA page_size = 512; PRAGMA user_version = 1")
        return database.serialize("main")


PAGE = _empty_database()
# A backup of a given node first requests its status.
HEALTHY = Reply(200, b'{"store": {"raft": {"commit_index": 58, "fsm_pending": 0}}}')


def download_responder(body: bytes) -> Callable[[Node, Request], Reply]:
    """Return a responder that streams `body` into the request's download."""

    def reply(node: Node, request: Request) -> Reply:
        assert request.download is not None
        request.download.begin(None)
        request.download.write(body)
        return Reply(200, b"")

    return reply
