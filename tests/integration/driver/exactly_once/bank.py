"""A database behind a proxy, and connections through it."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any

import pyrqlite
from pyrqlite._plan.binding.system_table_names import ROW_KEYS, create
from pyrqlite.connection import Connection
from tests.support.io_modes import IOMode
from tests.support.proxy import Act, Proxy

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER CHECK (n < 1000))"


class Bank:
    """A counter in row 1 of table `t`, written through a proxy and inspected directly."""

    def __init__(self, url: str, io_mode: IOMode, stack: ExitStack) -> None:
        self._url, self._io_mode, self._stack = url, io_mode, stack
        self._direct = stack.enter_context(closing(pyrqlite.connect(url, autocommit=True)))
        # Create the key table now. Creating it later would make the first commit revalidate.
        self._direct.executescript(f"{TABLE}; {create(ROW_KEYS)}; INSERT INTO t VALUES (1, 0)")

    def proxy(self, acts: Mapping[str, Sequence[Act]]) -> Proxy:
        return self._stack.enter_context(Proxy(self._url, acts))

    def connect(self, proxy: Proxy, **options: Any) -> Connection:
        options = {"timeout": 30.0, "autocommit": True, **options}
        return self._stack.enter_context(closing(self._io_mode.connect(proxy.url, **options)))

    def rows(self) -> list[tuple[int, int]]:
        return self._direct.execute("SELECT id, n FROM t ORDER BY id", level="strong").fetchall()

    def execute(self, sql: str) -> Callable[[], object]:
        """Return a callback that executes `sql` as another client."""
        return lambda: self._direct.execute(sql)
