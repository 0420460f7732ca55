"""A database behind a proxy, for tests of grouped and repeated writes."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from functools import cached_property
from typing import Any

import pyrqlite
from pyrqlite import Connection
from tests.support.io_modes import IOMode
from tests.support.plain_http import post
from tests.support.proxy import Act, Message, Proxy
from tests.support.write_groups import Call


class Site(ExitStack):
    """A database, and connections to it through proxies. All are closed on exit.

    `options` are the defaults of these connections.
    """

    def __init__(self, url: str, io_mode: IOMode, **options: Any) -> None:
        super().__init__()
        self.url, self._io_mode = url, io_mode
        self._options = {"autocommit": True, **options}
        self.direct = self.enter_context(closing(pyrqlite.connect(url, autocommit=True)))

    @cached_property
    def proxy(self) -> Proxy:
        """The proxy of the connections that choose no other."""
        return self.add_proxy({})

    def add_proxy(self, acts: Mapping[str, Sequence[Act]]) -> Proxy:
        return self.enter_context(Proxy(self.url, acts))

    def create(self, script: str) -> None:
        """Run `script`, then warm up the driver so that later writes need no setup requests."""
        connection = self.connect()
        connection.executescript(f"{script}; CREATE TABLE warm (a)")
        for _ in range(2):
            connection.execute("INSERT INTO warm VALUES (1)")
        self.proxy.seen.clear()

    def connect(self, proxy: Proxy | None = None, **options: Any) -> Connection:
        connection = self._io_mode.connect((proxy or self.proxy).url, **self._options | options)
        return self.enter_context(closing(connection))

    def write(self, sql: str, values: Sequence[Any] = (), **options: Any) -> Call:
        """Return a callback that writes on a new connection and returns (rowcount, lastrowid)."""
        connection = self.connect(**options)
        return lambda: ((cursor := connection.execute(sql, values)).rowcount, cursor.lastrowid)

    def rows(self, sql: str = "SELECT id, n FROM t ORDER BY id") -> list[Any]:
        return self.direct.execute(sql, level="strong").fetchall()

    def post(self, *statements: Any) -> list[dict[str, Any]]:
        """Send a request over plain HTTP, bypassing the driver and the proxy."""
        return post(self.url, "/db/execute?noparse", list(statements))["results"]

    @property
    def writes(self) -> list[Message]:
        return [request for request in self.proxy.seen if request.target.startswith("/db/execute")]

    def has_open_transaction(self) -> bool:
        return "error" not in self.post("ROLLBACK")[0]
