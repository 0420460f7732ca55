"""Set the fields of a cursor's C part, which `sqlite3.Row` reads."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any

from pyrqlite._compat.standard import StandardConnection, StandardCursor
from pyrqlite._forks import with_lock
from pyrqlite._sql.identifiers import quote_name


class _Scratch(StandardConnection):
    def __del__(self) -> None:
        self.close()  # not earlier: programs write when they exit


class _Describer:
    """An empty database that belongs to the C part of all cursors, and runs nothing but `describe`."""

    _lock: Any

    def __init__(self) -> None:
        with_lock(self, _Describer._open)
        self._open()

    def _open(self) -> None:
        self._connection = _Scratch(":memory:", isolation_level=None, check_same_thread=False)
        self._answer = sqlite3.SQLITE_DENY
        self._connection.set_authorizer(lambda *_: self._answer)

    def init_cursor(self, cursor: StandardCursor) -> None:
        """Set the fields of a cursor's C part."""
        with self._lock:
            StandardCursor.__init__(cursor, self._connection)
            self._connection.cursor()  # only this call forgets the cursors that are gone

    def describe(self, cursor: StandardCursor, names: Sequence[str]) -> None:
        """Give a cursor's C part these columns. `sqlite3.Row` reads its keys there."""
        columns = ",".join(f"NULL AS {quote_name(name)}" for name in names)
        with self._lock:
            self._answer = sqlite3.SQLITE_OK
            try:
                StandardCursor.execute(cursor, f"SELECT {columns} WHERE 0")
            finally:
                self._answer = sqlite3.SQLITE_DENY


_describer = _Describer()
init_cursor, describe = _describer.init_cursor, _describer.describe
