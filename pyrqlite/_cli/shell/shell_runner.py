"""Give the runner of SQL files the shell's dot commands and output, and the means to load a dump."""

import io
import math
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Any

from pyrqlite._cli.shell.dot_commands import (
    expand,
    imported_table,
    parse_dot_command,
    run_dot_command,
)
from pyrqlite._cli.shell.result_formats import Printer, query_plan
from pyrqlite._cli.terminal_text import report
from pyrqlite._database.state.call_options import DEFAULT
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.statement import StatementKind, parse
from pyrqlite.admin._backup import backup_and_load, raft_log
from pyrqlite.admin._backup.load_source import FileUpload, SourceFile
from pyrqlite.admin._backup.source_checks import refuse_replica
from pyrqlite.admin._sql_files.script_digest import Step, byte_size
from pyrqlite.admin._sql_files.script_file import ScriptFile
from pyrqlite.admin._sql_files.script_progress import is_write
from pyrqlite.admin._sql_files.script_reader import Command
from pyrqlite.admin._sql_files.script_runner import ScriptRunner, can_load, has_output
from pyrqlite.connection import Connection
from pyrqlite.errors import AccessDeniedError, OperationalError, ProgrammingError
from pyrqlite.options import Options

_VERBS = {tree.Insert: "INSERT", tree.Update: "UPDATE", tree.Delete: "DELETE"}
_PLAN_COLUMNS = ["id", "parent", "notused", "detail"]


class ShellRunner(ScriptRunner):
    """Runs scripts on a connection in autocommit mode, and prints their results."""

    def __init__(self, connection: Connection, printer: Printer) -> None:
        super().__init__(connection)
        self._printer = printer
        self._is_atomic = False
        self._may_commit = False  # the running command

    def run_file(self, parts: Iterable[Iterable[Command]], *, is_atomic: bool = False) -> None:
        self._is_atomic = is_atomic
        super().run_file(parts, is_atomic=is_atomic)

    def run_typed(self, commands: Sequence[Command]) -> None:
        self._may_commit = False
        try:
            match commands:
                # Run as a file, it would get a line number and an outcome in its errors.
                case [command] if command.is_dot_command and (
                    parse_dot_command(command)[0] != ".read"
                ):
                    self._run_command(_with_effect(Step(command, parse(""))), "")
                case _:
                    super().run_typed(commands)
        except KeyboardInterrupt as interrupt:
            if self._may_commit and not hasattr(interrupt, "__notes__"):
                interrupt.add_note("A write that was sent may still be applied.")
            raise

    def _expand(self, commands: Iterable[Command]) -> Iterator[Command]:
        for command in expand(commands, max_dump_bytes(self._connection._session.options)):
            if self._is_atomic and imported_table(command) is not None:
                # The single transaction begins only at the first SQL statement.
                yield command._replace(text=b"SAVEPOINT import")
                yield command
                yield command._replace(text=b"RELEASE import")
            else:
                yield command

    def _run(self, script: ScriptFile) -> None:
        super()._run(replace(script, steps=[_with_effect(step) for step in script.steps]))

    def _run_command(self, step: Step, sql: str) -> None:
        printer = self._printer
        if printer.is_closed:
            raise OperationalError("the output was closed")

        if self._connection.in_transaction:
            self._may_commit = step.statement.verb in ("COMMIT", "END", "RELEASE")
        else:
            self._may_commit = is_write(step.statement)

        if step.command.is_dot_command:
            run_dot_command(self._connection, printer, step.command)
            return
        if step.is_added:
            self._connection.execute(sql)
            return
        if step.statement.placeholders.count:
            raise ProgrammingError("the shell has no parameters: write their values in the SQL")

        started = time.monotonic()
        before = os.times()
        try:
            count = self._print_result(sql) if has_output(step) else self._count_rows(sql)
        finally:
            printer.end_once()

        if verb := _VERBS.get(type(step.statement.tree)):
            printer.print_count(verb, count)
        if printer.has_timer:
            after = os.times()
            real = time.monotonic() - started
            user = after.user - before.user
            system = after.system - before.system
            printer.print_status([f"Run Time: real {real:.3f} user {user:.6f} sys {system:.6f}"])

    def _count_rows(self, sql: str) -> int:
        return self._connection.execute(sql).rowcount

    def _print_result(self, sql: str) -> int:
        """Run a statement and print its result. Return the number of rows that it has changed."""
        cursor = self._connection.cursor()
        kind = parse(sql).kind
        if kind is StatementKind.PRAGMA:  # an unknown one has no result to stream
            cursor.execute(sql)
            if cursor.description:
                self._printer.print_rows([column[0] for column in cursor.description], cursor)
            return cursor.rowcount

        with cursor.stream(sql) as rows:
            first_row = list(islice(rows, 1))  # runs the statement
            columns = [column[0] for column in cursor.description or ()]
            is_plan = kind is StatementKind.EXPLAIN and columns == _PLAN_COLUMNS
            if is_plan and self._printer.mode not in ("csv", "json"):  # programs read those
                self._printer.print_lines(query_plan(chain(first_row, rows)))
            elif columns:
                self._printer.print_rows(columns, chain(first_row, rows))
            return cursor.rowcount

    def _warn(self, message: str) -> None:
        report(f"warning: {message}")

    def _check_source(self, script: ScriptFile) -> None:
        refuse_replica(script.steps[0].command.source, script.own_tables)

    def _may_load(self, script: ScriptFile) -> bool:
        if self._connection._session.is_read_only or not can_load(self._connection, script):
            return False

        try:
            self._connection._run(backup_and_load.check_load_permission(self._connection._session))
        except AccessDeniedError:
            return False
        return True

    def _check_size(self, script: ScriptFile) -> None:
        if check_size := raft_log.size_check(self._connection._session, force=False):
            check_size(script.steps[0].command.source, byte_size(script.steps), False)

    def _upload(self, script: ScriptFile) -> None:
        session = self._connection._session
        name = script.steps[0].command.source
        source = SourceFile(io.BytesIO(), name, byte_size(script.steps), script)
        self._connection._run(backup_and_load.load(session, FileUpload(source, None), DEFAULT))
        self._connection._run(raft_log.drop_loaded_file_or_warn(session, source, DEFAULT))


def max_dump_bytes(options: Options[Any]) -> float:
    """Return the size above which a dump is refused before it is read."""
    return math.inf if options.is_embedded else raft_log.MAX_LOAD_BYTES


def _with_effect(step: Step) -> Step:
    """Describe an `.import` as an INSERT, so that the runner follows its keys and its outcome."""
    table = imported_table(step.command)
    if table is None:
        return step
    return step._replace(statement=parse(f"INSERT INTO {quote_name(table)} VALUES (NULL)"))
