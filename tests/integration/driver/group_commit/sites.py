"""A database behind a proxy, for tests of grouped writes."""

from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any

import pyrqlite
from pyrqlite import Connection
from tests.support.io_modes import IOMode
from tests.support.plain_http import send_once
from tests.support.proxy import Message, Proxy
from tests.support.write_groups import Call


class Site:
    """A database, and connections to it through a proxy."""

    def __init__(self, url: str, io_mode: IOMode, stack: ExitStack) -> None:
        self.url, self._io_mode, self._stack = url, io_mode, stack
        self.proxy = stack.enter_context(Proxy(url))

    def create(self, script: str) -> None:
        """Run `script`, then warm up the driver so that later writes need no setup requests."""
        connection = self.connect()
        connection.executescript(f"{script}; CREATE TABLE warm (a)")
        for _ in range(2):
            connection.execute("INSERT INTO warm VALUES (1)")
        self.proxy.seen.clear()

    def connect(self, **options: Any) -> Connection:
        options = {"autocommit": True, **options}
        return self._stack.enter_context(closing(self._io_mode.connect(self.proxy.url, **options)))

    def write(self, sql: str, values: Sequence[Any] = (), **options: Any) -> Call:
        """Return a callback that writes on a new connection and returns (rowcount, lastrowid)."""
        connection = self.connect(**options)
        return lambda: ((cursor := connection.execute(sql, values)).rowcount, cursor.lastrowid)

    def rows(self, sql: str) -> list[Any]:
        with closing(pyrqlite.connect(self.url, autocommit=True)) as connection:
            return connection.execute(sql, level="strong").fetchall()

    def post(self, body: bytes, target: str = "/db/execute?noparse") -> list[dict[str, Any]]:
        """Send a request over plain HTTP, bypassing the driver and the proxy."""
        headers = {"Content-Type": "application/json"}
        results: list[dict[str, Any]] = send_once(self.url, "POST", target, body, headers).json[
            "results"
        ]
        return results

    @property
    def writes(self) -> list[Message]:
        return [request for request in self.proxy.seen if request.target.startswith("/db/execute")]

    def has_open_transaction(self) -> bool:
        return "error" not in self.post(b'["ROLLBACK"]')[0]
