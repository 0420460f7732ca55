"""A default read on a new socket waits for a restarted node to replay its log."""

import json
from contextlib import closing
from urllib.parse import parse_qs

import pytest

from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.proxy import Message, Proxy, Reply
from tests.support.servers import RunningServer


class ClosingProxy(Proxy):
    """Records the read levels, and can close its connections or simulate a long write."""

    closes = False
    is_writing = False

    def reply(self, message: Message) -> Reply:
        data = super().reply(message).data
        if self.is_writing and "linearizable" in message.target:
            body = json.dumps({"results": [], "error": "timeout waiting for fsm"})
            data = f"HTTP/1.1 200 -\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        if self.closes:
            data = data.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
        return Reply(data, keep=not self.closes)

    @property
    def levels(self) -> list[str]:
        return [parse_qs(message.target).get("level", ["weak"])[0] for message in self.seen]


@pytest.mark.parametrize(
    ("level", "is_writing", "expected"),
    [
        (None, False, ["linearizable"]),
        (None, True, ["linearizable", "weak"]),
        ("weak", False, ["weak"]),
    ],
)
def test_level_after_the_socket_has_closed(
    server: RunningServer, io_mode: IOMode, level: str | None, is_writing: bool, expected: list[str]
) -> None:
    proxy = ClosingProxy(server.url)
    with proxy, closing(io_mode.connect(proxy.url, autocommit=True, level=level)) as connection:
        query(connection, "SELECT 7")
        proxy.closes = True
        query(connection, "SELECT 7")
        assert proxy.levels[-1] == "weak"

        proxy.seen.clear()
        proxy.is_writing = is_writing
        assert query(connection, "SELECT 7") == [(7,)]
        assert proxy.levels == expected
