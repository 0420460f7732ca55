"""Check that the driver's parser understands the SQL in third-party test suites.

The driver also executes statements it cannot parse, so the suites alone would not reveal grammar
gaps.
"""

from contextlib import closing
from typing import Any
from unittest import mock

import apsw

from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement

_SYNTAX_ERRORS = ("syntax error", "incomplete input", "unrecognized token")


def has_syntax_error(sql: str) -> bool:
    """Return whether SQLite finds a syntax error. It does not run the statement."""
    with closing(apsw.Connection(":memory:")) as database:
        try:
            database.execute(sql, explain=1)
        except apsw.Error as error:
            return any(words in str(error) for words in _SYNTAX_ERRORS)
    return False


def require_known_syntax() -> None:
    """Patch `Statement` to raise AssertionError for valid SQL that the driver cannot parse."""
    initialize = Statement.__init__

    def checked(self: Statement, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        if self.text and isinstance(self.tree, tree.Unknown):
            assert has_syntax_error(self.text), f"unknown syntax, {self.tree.reason}: {self.text}"

    mock.patch.object(Statement, "__init__", checked).start()
