"""Canned responses to backup requests."""

from collections.abc import Callable

from pyrqlite._transport.sans_io import Request
from pyrqlite.node import Node
from tests.support.canned_nodes import Reply
from tests.support.sqlite_oracle import database_with

PAGE = database_with("PRAGMA page_size = 512; PRAGMA user_version = 1").serialize("main")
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
