"""Canned responses to backup requests."""

from __future__ import annotations

from collections.abc import Callable

from pyrqlite._transport.sans_io import Request
from pyrqlite.node import Node
from tests.support.canned_nodes import Reply

PAGE = b"SQLite format 3\0" + b"\x02\0" + bytes(10) + b"\0\0\0\x01" + bytes(480)


def download_responder(body: bytes) -> Callable[[Node, Request], Reply]:
    """Return a responder that streams `body` into the request's download."""

    def reply(node: Node, request: Request) -> Reply:
        assert request.download is not None
        request.download.begin(None)
        request.download.write(body)
        return Reply(200, b"")

    return reply
