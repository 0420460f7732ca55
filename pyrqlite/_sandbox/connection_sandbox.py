"""A sandbox with the program's functions and authorizer, and with the errors of `sqlite3`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

import apsw

from pyrqlite._database.outcome import Outcome
from pyrqlite._plan.covers import Layout, Row
from pyrqlite._plan.schema_copy import copy_schema
from pyrqlite._protocol.errors import statement_error
from pyrqlite._sandbox.functions import Functions
from pyrqlite._sandbox.sandbox import Sandbox
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import DatabaseError
from pyrqlite.types import Value

Authorizer = Callable[[int, str | None, str | None, str | None, str | None], int]

_INSTRUCTIONS_PER_CHECK = 1000


class FunctionSandbox(Sandbox):
    """It has rows only while a query runs."""

    def __init__(self, schema: Schema, functions: Functions, encoding: str) -> None:
        super().__init__(copy_schema(schema, encoding))
        self.schema, self.functions = schema, functions
        if schema.table("sqlite_stat1"):
            self.sqlite.execute("ANALYZE sqlite_schema")  # it makes that table
        functions.define_in(self.sqlite)

    def compile(self, statement: Statement, authorizer: Authorizer | None = None) -> Outcome:
        """Return the columns of a statement, and do not run it. Raises the error of SQLite."""
        with self._authorized(authorizer):
            return Outcome(self.describe(statement.text, statement.placeholders.count) or None)

    def query(
        self,
        statement: Statement,
        values: Sequence[Value],
        rows: Iterable[tuple[Layout, Sequence[Row]]],
        must_stop: Callable[[], bool],
        authorizer: Authorizer | None,
    ) -> Outcome:
        """Return the result of a query on these rows of the server. Raises NeedsServer, and the query's error."""
        with self.undone():
            self._load_unchecked(rows)
            self.sqlite.set_progress_handler(must_stop, _INSTRUCTIONS_PER_CHECK)
            try:
                with self._authorized(authorizer):
                    columns, found = self.run(statement.text, values)
            finally:
                self.sqlite.set_progress_handler(None)
        return Outcome(columns, found, len(found))

    def _load_unchecked(self, found: Iterable[tuple[Layout, Sequence[Row]]]) -> None:
        """Store rows as they are. A CHECK may need a function of the server, and a parent table may be gone."""
        self.sqlite.pragma("ignore_check_constraints", True)
        self.enforce_foreign_keys(False)
        try:
            for layout, rows in found:
                self.load(layout, rows)
        finally:
            self.sqlite.pragma("ignore_check_constraints", False)
            self.enforce_foreign_keys(self.schema.enforces_foreign_keys)

    @contextmanager
    def _authorized(self, authorizer: Authorizer | None) -> Iterator[None]:
        """Return a block in which SQLite asks an authorizer, and whose errors are those of the driver."""
        self.sqlite.authorizer = authorizer
        try:
            yield
        except apsw.AuthError as error:
            raise not_authorized(str(error)) from None
        except apsw.Error as error:
            raise statement_error(str(error)) from None
        finally:
            self.sqlite.authorizer = None


def not_authorized(message: str = "not authorized") -> DatabaseError:
    """Return the error of SQLite for what an authorizer has denied."""
    error = DatabaseError(message)
    error.sqlite_errorname, error.sqlite_errorcode = "SQLITE_AUTH", apsw.SQLITE_AUTH
    return error
