"""Give the runner of SQL files the shell's dot commands and output, and the means to load a dump."""

import io
from collections.abc import Iterable
from itertools import chain, islice

from pyrqlite._cli.shell.dot_commands import expand, run_dot_command
from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.terminal_text import report
from pyrqlite._database.state.call_options import DEFAULT
from pyrqlite._sql.statement import StatementKind, parse
from pyrqlite.admin._backup import backup_and_load, raft_log
from pyrqlite.admin._backup.backup_files import FileUpload, SourceFile, refuse_replica
from pyrqlite.admin._sql_files.script_digest import Step, byte_size
from pyrqlite.admin._sql_files.script_file import ScriptFile
from pyrqlite.admin._sql_files.script_reader import Command
from pyrqlite.admin._sql_files.script_runner import ScriptRunner, can_load, has_output
from pyrqlite.connection import Connection
from pyrqlite.errors import AccessDeniedError, OperationalError


class ShellRunner(ScriptRunner):
    """Runs scripts on a connection in autocommit mode, and prints their results."""

    def __init__(self, connection: Connection, printer: Printer) -> None:
        super().__init__(connection)
        self._printer = printer

    def _expand(self, commands: Iterable[Command]) -> Iterable[Command]:
        return expand(commands)

    def _run_command(self, step: Step, sql: str) -> None:
        if self._printer.is_closed:
            raise OperationalError("the output was closed")

        if step.command.is_dot_command:
            run_dot_command(self._connection, self._printer, step.command)
        elif has_output(step) and not step.is_added:
            self._print_result(sql)
        else:
            self._connection.execute(sql)

    def _print_result(self, sql: str) -> None:
        cursor = self._connection.cursor()
        if parse(sql).kind is StatementKind.PRAGMA:  # an unknown one has no result to stream
            cursor.execute(sql)
            if cursor.description:
                self._printer.print_rows([column[0] for column in cursor.description], cursor)
            return

        with cursor.stream(sql) as rows:
            first_row = list(islice(rows, 1))  # runs the statement
            if cursor.description:
                columns = [column[0] for column in cursor.description]
                self._printer.print_rows(columns, chain(first_row, rows))

    def _warn(self, message: str) -> None:
        report(f"warning: {message}")

    def _check_source(self, script: ScriptFile) -> None:
        refuse_replica(script.steps[0].command.source, script.own_tables)

    def _may_load(self, script: ScriptFile) -> bool:
        if not can_load(self._connection, script):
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
