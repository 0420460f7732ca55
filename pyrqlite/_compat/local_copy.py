"""A private SQLite with the server's schema and the program's functions. It sends nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

import apsw

from pyrqlite._compat.functions import Functions
from pyrqlite._database.outcome import Outcome
from pyrqlite._plan.covers import Layout, NeedsServer, Row
from pyrqlite._plan.schema_copy import copy_schema
from pyrqlite._protocol.errors import statement_error
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import DatabaseError
from pyrqlite.types import Value

Authorizer = Callable[[int, str | None, str | None, str | None, str | None], int]

_INSTRUCTIONS_PER_CHECK = 1000


class LocalCopy:
    """It has rows only while a query runs."""

    def __init__(self, schema: Schema, functions: Functions, encoding: str) -> None:
        self.schema, self.functions = schema, functions
        self.copy = copy_schema(schema, encoding)
        self.sqlite = self.copy.connection
        if schema.table("sqlite_stat1"):
            self.sqlite.execute("ANALYZE sqlite_schema")  # it makes that table
        functions.define_in(self.sqlite)

    def compile(self, statement: Statement, authorizer: Authorizer | None = None) -> Outcome:
        """Return the columns of a statement, and do not run it. Raises the error of SQLite."""
        outcome = Outcome()

        def describe(cursor: apsw.Cursor, *_: Any) -> bool:
            outcome.columns = _columns(cursor) or None
            return False

        with suppress(apsw.ExecTraceAbort):
            self._execute(statement, [None] * statement.placeholders.count, describe, authorizer)
        return outcome

    def query(
        self,
        statement: Statement,
        values: Sequence[Value],
        rows: Iterable[tuple[Layout, Sequence[Row]]],
        must_stop: Callable[[], bool],
        authorizer: Authorizer | None,
    ) -> Outcome:
        """Return the result of a query on these rows of the server. Raises NeedsServer, and the query's error."""
        outcome = Outcome()

        def describe(cursor: apsw.Cursor, *_: Any) -> bool:
            outcome.columns = _columns(cursor)
            return True

        self.sqlite.execute("BEGIN")
        try:
            self._load(rows)
            self.sqlite.set_progress_handler(must_stop, _INSTRUCTIONS_PER_CHECK)
            outcome.rows = self._execute(statement, values, describe, authorizer)
        finally:
            self.sqlite.set_progress_handler(None)
            if self.sqlite.in_transaction:
                self.sqlite.execute("ROLLBACK")
        outcome.rowcount = len(outcome.rows)
        return outcome

    def _load(self, found: Iterable[tuple[Layout, Sequence[Row]]]) -> None:
        """Store rows as they are: the server has run their triggers and constraints."""
        loaded: set[tuple[Value, ...]] = set()
        self.sqlite.pragma("ignore_check_constraints", True)
        self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        try:
            for layout, rows in found:
                new = [row for row in rows if layout.identity(row) not in loaded]
                loaded.update(map(layout.identity, new))
                self.sqlite.executemany(layout.insert, map(tuple, new))
        except apsw.Error as error:
            raise NeedsServer(f"its rows cannot be copied: {error}") from None
        finally:
            self.sqlite.pragma("ignore_check_constraints", False)
            self.sqlite.config(
                apsw.SQLITE_DBCONFIG_ENABLE_FKEY, int(self.schema.enforces_foreign_keys)
            )
            self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)

    def _execute(
        self,
        statement: Statement,
        values: Sequence[Value],
        trace: Callable[..., bool],
        authorizer: Authorizer | None,
    ) -> list[tuple[Any, ...]]:
        cursor = self.sqlite.cursor()
        cursor.exec_trace = trace
        self.sqlite.authorizer = authorizer
        try:
            return cursor.execute(statement.text, tuple(values)).fetchall()
        except apsw.ExecTraceAbort:
            raise
        except apsw.AuthError as error:
            raise not_authorized(str(error)) from None
        except apsw.Error as error:
            raise statement_error(str(error)) from None
        finally:
            self.sqlite.authorizer = None
            cursor.close(force=True)


def not_authorized(message: str = "not authorized") -> DatabaseError:
    """Return the error of SQLite for what an authorizer has denied."""
    error = DatabaseError(message)
    error.sqlite_errorname, error.sqlite_errorcode = "SQLITE_AUTH", apsw.SQLITE_AUTH
    return error


def _columns(cursor: apsw.Cursor) -> list[tuple[str, str]]:
    return [(name, (declared or "").lower()) for name, declared in cursor.get_description()]
