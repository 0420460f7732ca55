"""Open the shell's connection, and run its arguments, a file, a pipe or the prompt."""

import argparse
import io
import os
import sys
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from typing import Any

from pyrqlite._cli.shell.prompt import interact
from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.shell.shell_messages import redirect_warnings, reword_for_shell
from pyrqlite._cli.shell.shell_runner import ShellRunner, max_dump_bytes
from pyrqlite._cli.terminal_text import report
from pyrqlite._cli.termination import interrupt_on_termination
from pyrqlite._runtime.frames import hides_locals
from pyrqlite.admin._sql_files.pipe_input import file_parts, input_parts
from pyrqlite.admin._sql_files.script_reader import Command, read_commands
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, OperationalError, PerformanceWarning
from pyrqlite.hooks import sqlite3_hooks, transaction_hooks
from pyrqlite.options import Options


@contextmanager
def shell_connection(options: Options[Any]) -> Iterator[Connection]:
    """Connect with the behaviour of the `sqlite3` shell, whatever an application's options say."""
    options = options.resolved()
    has_foreign_keys = options.foreign_keys

    # Statements commit at once, and DROP TABLE keeps child rows until a PRAGMA says otherwise.
    # A replica would download the whole database for one session.
    options = replace(
        options,
        autocommit=False,
        isolation_level=None,
        foreign_keys=False if has_foreign_keys is False else None,
        replica=None,
        detect_types=0,
        row_factory=None,
    )

    with closing(Connection(options)) as connection, warnings.catch_warnings():
        warnings.simplefilter("ignore", PerformanceWarning)  # they advise on application code
        # A person who leaves a transaction open must not stop the application's writes.
        transaction_hooks.allow_lock_lapse(connection, True)
        if has_foreign_keys:
            sqlite3_hooks.default_to_foreign_keys(connection)
        yield connection


@hides_locals
def run_shell(options: Options[Any], arguments: argparse.Namespace) -> None:
    """Run the shell with the `arguments` of `add_shell_arguments`. Raise a script's error."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        if sys.stdout.isatty():
            sys.stdout.reconfigure(errors="backslashreplace")
        else:
            sys.stdout.reconfigure(encoding="utf-8", newline="\n")  # values stay exact on Windows

    if arguments.sql and arguments.command:
        arguments.parser.error("give -c before each statement, or before none")
    texts = arguments.sql or arguments.command
    if texts and arguments.script:
        arguments.parser.error("give either SQL or a file. To combine them, use .read FILE as SQL")

    path = options.resolved().embedded_path
    if arguments.readonly and path is not None and not os.path.exists(path):
        raise OperationalError(f"{path} does not exist, and --readonly cannot create it")

    max_bytes = max_dump_bytes(options.resolved())
    with ExitStack() as stack:
        parts: Iterable[Iterable[Command]] | None = None
        if texts:
            parts = [_commands_in(texts)]
        elif arguments.script not in (None, "-"):
            file = stack.enter_context(open(arguments.script, "rb"))
            parts = file_parts(file, arguments.script, max_bytes)
        elif arguments.script or arguments.single_transaction or not sys.stdin.isatty():
            parts = input_parts(max_bytes)

        printer = Printer(arguments.mode, has_counts=sys.stdout.isatty())
        connection = stack.enter_context(shell_connection(options))
        if arguments.readonly:
            connection._session.state.make_read_only()
            connection._session.state.writes_own_tables = False

        if parts is None:
            held: list[str] = []
            with redirect_warnings(held.append):
                interact(connection, printer, held)
            return

        try:
            with interrupt_on_termination(), redirect_warnings(report):
                runner = ShellRunner(connection, printer)
                runner.run_file(parts, is_atomic=arguments.single_transaction)
        except Error as error:
            reword_for_shell(error)
            raise


def _commands_in(texts: Sequence[str]) -> list[Command]:
    commands: list[Command] = []
    for number, text in enumerate(texts, 1):
        lines = io.BytesIO(text.encode(errors="surrogateescape"))
        commands += read_commands(lines, f"argument {number}")
    return commands
