"""Test the grammar on the SQL of other suites. The driver runs unknown syntax too, so they would not notice."""

from __future__ import annotations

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
    """From now on, raise AssertionError for each valid statement that the grammar does not know."""
    initialize = Statement.__init__

    def checked(self: Statement, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        if self.text and isinstance(self.tree, tree.Unknown):
            assert has_syntax_error(self.text), f"unknown syntax, {self.tree.reason}: {self.text}"

    mock.patch.object(Statement, "__init__", checked).start()
