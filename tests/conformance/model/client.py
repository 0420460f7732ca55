"""Run program steps on a driver connection and record their outcomes."""

from contextlib import ExitStack, suppress
from typing import Any

from pyrqlite import Connection, sqlite3
from pyrqlite._client_objects.client_state import state_of
from pyrqlite.errors import InvalidStatementError, NotSupportedError
from pyrqlite.hooks import sqlite3_hooks
from tests.conformance.model.program import READ_PRIVATE, Mode, Outcome, Program, py, rows_as_text
from tests.support.clients import write_by_queue
from tests.support.generators.steps import Step
from tests.support.io_modes import ASYNCIO, SYNC

OPTIONS: dict[Mode, dict[str, Any]] = {
    "serializable": {},
    "read committed": {"isolation_level": "READ COMMITTED"},
    "autocommit": {"autocommit": True},
    "sqlite3": {"isolation_level": "DEFERRED"},
    "facade": {"autocommit": False},
}


class Abandoned(Exception):
    """Raised to roll back a `transaction()` block."""


class Client:
    def __init__(
        self, url: str, mode: Mode, program: Program, file: str | None, **extra: Any
    ) -> None:
        io_mode = ASYNCIO if program.asyncio else SYNC
        # With asyncio, each call runs in a new task and would block on a held lock.
        options = {"lock_timeout": 0, **OPTIONS[mode]} if program.asyncio else OPTIONS[mode]
        if program.replica:
            # `freshness` lets a transaction begin on a stale replica, which is the harder case.
            options = {"replica": file, "freshness": 1e6, **options}
        options = {"exactly_once": program.exactly_once, **options, **extra}

        self.connection: Connection
        if mode != "facade":
            self.connection = io_mode.connect(url, **options)
        elif program.asyncio:  # as `sqlite+rqlite://` does
            self.connection = io_mode.connect(url, foreign_keys=program.fk, **options)
            sqlite3_hooks.use_sqlite3_interface(self.connection)
        else:
            self.connection = sqlite3.connect(url, foreign_keys=program.fk, **options)

        if program.calls_python:
            state_of(self.connection._session).define("scalar", "py", 1, py, False)
        self.mode = mode
        self.block: ExitStack | None = None
        self._uses_blocks = program.blocks

    def close(self) -> None:
        self._end("rollback")
        self.connection.close()

    def can_run(self, step: Step) -> bool:
        is_open = self.connection.in_transaction
        if step.sql.startswith(("SAVEPOINT", "RELEASE", "ROLLBACK")):
            return is_open
        if step.call == "queue" and self.mode != "autocommit":
            return False
        if step.call == "executescript" and self.mode == "facade":
            return False  # its statements would join the transaction one by one
        # In a transaction a script would be two steps, since it commits first.
        return step.call not in ("begin", "executescript", "pipeline", "queue") or not is_open

    def run(self, step: Step) -> Outcome:
        try:
            observed = self._run(step)
            if step.keys:
                observed = observed._replace(keys=self._new_keys(step, observed))
            if step.copies_to_private:
                rows = self.connection.execute(READ_PRIVATE).fetchall()
                observed = observed._replace(private_rows=rows_as_text(rows))
        except InvalidStatementError as error:
            observed = Outcome("OperationalError", message=str(error))
        except Exception as error:  # a crash is a difference too, and is shrunk like one
            observed = Outcome(type(error).__name__, message=str(error))
        return observed._replace(in_transaction=self.connection.in_transaction)

    def _run(self, step: Step) -> Outcome:
        connection = self.connection
        match step.call:
            case "execute":
                return self._execute(step)
            case "executemany":
                return Outcome(rowcount=connection.executemany(step.sql, step.parameters).rowcount)
            case "executescript":
                connection.executescript(step.sql)
            case "pipeline":
                with connection.transaction(), connection.pipeline():
                    for sql in step.sql.split("; "):
                        connection.execute(sql)
            case "queue":
                write_by_queue(connection, step.sql, step.parameters)
            case "begin" if step.sql == "immediate":
                connection.execute("BEGIN IMMEDIATE")
            case "begin" if self._uses_blocks:
                self.block = ExitStack()
                self.block.enter_context(connection.transaction())
            case "begin":
                connection.execute("BEGIN")
            case _:
                self._end(step.call)
        return Outcome()

    def _execute(self, step: Step) -> Outcome:
        cursor = self.connection.execute(step.sql, step.parameters)
        columns = tuple(column[0] for column in cursor.description or ())
        rows = rows_as_text(cursor.fetchall() if columns else [], ordered=step.is_ordered)
        try:
            rowid = cursor.lastrowid if step.asks_rowid else None
        except NotSupportedError:
            rowid = None  # the model decides whether it may be unknown
        return Outcome("", rows, columns, cursor.rowcount if step.is_write else None, rowid)

    def _end(self, call: str) -> None:
        block, self.block = self.block, None
        if block is None:
            getattr(self.connection, call)()
            return
        with suppress(Abandoned), block:
            if call == "rollback":
                raise Abandoned

    def _new_keys(self, step: Step, observed: Outcome) -> tuple[int | None, ...]:
        """Return each row's generated key.

        Prefer `lastrowid`, because an extra query would change the driver's state.
        """
        assert step.keys
        tags = step.keys.tags
        is_counted = observed.rowcount != -1
        if len(tags) == 1 and observed.lastrowid and is_counted and "DO UPDATE" not in step.sql:
            return (observed.lastrowid if observed.rowcount else None,)
        was_open = self.connection.in_transaction
        found = dict(self.connection.execute(step.keys.query, (tags[0], tags[-1])).fetchall())
        if not was_open:
            self.connection.rollback()
        return tuple(found.get(tag) for tag in tags)
