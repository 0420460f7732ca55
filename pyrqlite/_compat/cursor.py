"""The cursor of `pyrqlite.sqlite3`. It decides who runs a statement: the server, or the client's SQLite."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import pyrqlite
from pyrqlite._compat.catalog import as_in_file
from pyrqlite._compat.describer import describe, init_cursor
from pyrqlite._compat.interrupts import Progress
from pyrqlite._compat.standard import OfDriver, StandardCursor
from pyrqlite._compat.values import adapted, converted, converters_of
from pyrqlite._database.locks import release_locks
from pyrqlite._database.prepare import adapt_row, adapt_rows
from pyrqlite._database.session import CallOptions, Outcome
from pyrqlite._engine.client_run import SandboxRun, used_function
from pyrqlite._engine.control import commit_open, rollback
from pyrqlite._engine.stream import Batches
from pyrqlite._plan.overrides import operations_in
from pyrqlite._sql.statement import Statement, StatementKind, parse, split
from pyrqlite._sql.template import Template, bind_template
from pyrqlite._transport.io import Flow
from pyrqlite.errors import OperationalError
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL
from pyrqlite.types import Converter

if TYPE_CHECKING:
    from pyrqlite._compat.connection import Connection


class Cursor(pyrqlite.Cursor, StandardCursor, OfDriver):  # type: ignore[misc]  # all methods are the driver's
    """The driver's cursor. As in `sqlite3`, a statement without a result has no rows, and that is no error."""

    _connection: Connection
    _reads_at_once = False
    # The names that its C part has.
    _described: tuple[str, ...] | None = None
    # These hide those of the C part.
    rowcount = -1
    row_factory: Any = None

    def __init__(self, connection: Connection, options: CallOptions | None = None) -> None:
        init_cursor(self)
        super().__init__(connection, options)

    def _execute(
        self, operation: str | Template, parameters: Any, options: Mapping[str, Any]
    ) -> Flow[Self]:
        if not isinstance(operation, str):
            operation, parameters = bind_template(operation, parameters)
        self._begin(operation, options)
        statement = parse(operation)
        self._connection._call_trace(operation)
        parameters = adapted(statement.placeholders, parameters)
        yield from self._watched(statement, partial(self._run, operation, parameters, options))
        return self

    def _executemany(
        self, operation: str, rows: Iterable[Any], options: Mapping[str, Any]
    ) -> Flow[Self]:
        self._begin(operation, options)
        statement = parse(operation)
        self._connection._call_trace(operation)
        rows = map(partial(adapted, statement.placeholders), rows)
        yield from self._watched(statement, partial(self._run_many, statement, rows, options))
        return self

    def _begin(self, operation: str | Template, options: Mapping[str, Any]) -> CallOptions:
        options_of_call = super()._begin(operation, options)
        self._connection._total_changes.hide_from(self._connection.session, str(operation))
        return options_of_call

    def _watched(self, statement: Statement, run: Callable[[Progress], Flow[None]]) -> Flow[None]:
        """Run a statement until it is interrupted. As in SQLite, an interrupted write ends its transaction."""
        progress = Progress(self._connection._interrupts)
        try:
            yield from progress.watch(run(progress))
        except OperationalError:
            if progress.is_stopped and statement.kind is StatementKind.WRITE:
                rollback(self._connection.session)
                yield from release_locks(self._connection.session)
            raise

    def _run(
        self, text: str, parameters: Any, options: Mapping[str, Any], progress: Progress
    ) -> Flow[None]:
        connection, statement = self._connection, parse(text)
        is_hidden = yield from self._check(statement)
        name = yield from used_function(connection.session, statement, connection._functions)
        if name is None and not is_hidden:
            has_keys = bool(connection.session.state.foreign_keys)
            text = as_in_file(statement, connection._path, has_keys) or text
            run = partial(super()._execute, text, parameters, options)
            if options.get("queue", self._defaults.queue):
                yield from run()
            else:
                yield from connection._total_changes.counted(connection.session, statement, run)
            return
        options_of_call = self._defaults.replace(**options)
        outcome = yield from self._locally(options_of_call, progress).execute(
            statement,
            [adapt_row(statement, parameters)],
            name or "the authorizer",
            connection._checks.ask if is_hidden else None,
        )
        if options_of_call.batch_rows:
            self._batches = Batches(options_of_call.batch_rows, outcome.rows)
            outcome.rows = ()
        self._show(outcome)

    def _run_many(
        self, write: Statement, rows: Iterable[Any], options: Mapping[str, Any], progress: Progress
    ) -> Flow[None]:
        connection = self._connection
        yield from self._check(write)
        name = yield from used_function(connection.session, write, connection._functions)
        if name is None or write.kind is not StatementKind.WRITE:
            yield from super()._executemany(write.text, rows, options)
            return
        run = self._locally(self._defaults.replace(**options), progress)
        self.rowcount = (yield from run.execute(write, adapt_rows(write, rows), name)).rowcount

    def _check(self, statement: Statement) -> Flow[bool]:
        """Raise the error of a statement that may not run. Return whether the authorizer hides some of it."""
        connection = self._connection
        session, checks = connection.session, connection._checks
        if not checks.has_any:
            return False
        is_hidden = yield from checks.check(session, statement, connection._functions)
        may_begin = session.mode.like_sqlite3 and not session.mode.autocommit
        if may_begin and statement.kind is StatementKind.WRITE and not connection.in_transaction:
            checks.allow(sqlite3.SQLITE_TRANSACTION, "BEGIN")
        return is_hidden

    def _locally(self, options: CallOptions, progress: Progress) -> SandboxRun:
        connection = self._connection
        return SandboxRun(
            connection.session, connection._functions, connection._sandboxes, options, progress
        )

    # Scripts

    def _executescript(self, script: str) -> Flow[Self]:
        connection = self._connection
        self._begin(script, {})
        is_legacy = connection.autocommit == LEGACY_TRANSACTION_CONTROL
        # Only LEGACY_TRANSACTION_CONTROL commits before a script.
        if not is_legacy and (connection.in_transaction or not connection.autocommit):
            yield from self._one_by_one(script)
        elif connection._checks.has_any or (yield from self._uses_functions(script)):
            session, mode = connection.session, connection.session.mode
            connection._allow_end("COMMIT")
            yield from commit_open(session)
            session.mode = replace(mode, autocommit=True)
            try:
                yield from self._one_by_one(script)
            finally:
                session.mode = mode
        else:
            connection._call_trace(script)
            yield from Progress(connection._interrupts).watch(super()._executescript(script))
        return self

    def _uses_functions(self, script: str) -> Flow[bool]:
        session, functions = self._connection.session, self._connection._functions
        for statement in map(parse, split(script)) if functions.names else ():
            # A view or a trigger that it makes may bring one to a later statement.
            if functions.names & operations_in(statement.tree):
                return True
            if (yield from used_function(session, statement, functions)):
                return True
        return False

    def _one_by_one(self, script: str) -> Flow[None]:
        cursor = Cursor(self._connection)  # nobody sees the results
        for statement in split(script):
            yield from cursor._execute(statement, None, {})

    # Rows

    def _result(self) -> Sequence[Any]:
        self._check_open()
        return self._rows or ()

    def _convert(self, outcome: Outcome) -> Sequence[tuple[Any, ...]]:
        return converted(outcome, self._detect_types) if self._detect_types else outcome.rows

    def _converters(self) -> Sequence[Converter | None]:
        return converters_of(self._columns or (), self._detect_types)

    def fetchone(self) -> Any:
        """Return the next row, or None if there is none."""
        return next(iter(self.fetchmany(1)), None)

    def _make_rows(self, rows: list[Any]) -> list[Any]:
        if rows and self.row_factory is not None and self._described != self.column_names:
            describe(self, self.column_names)
            self._described = self.column_names
        return super()._make_rows(rows)
