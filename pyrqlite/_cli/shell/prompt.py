"""The interactive prompt."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.shell.shell_runner import ShellRunner
from pyrqlite._cli.terminal_text import report
from pyrqlite.admin._sql_files.script_reader import Command, ScriptReader
from pyrqlite.connection import Connection
from pyrqlite.errors import Error

_HISTORY = "~/.pyrqlite_history"
_HISTORY_LINES = 1000


def interact(connection: Connection, printer: Printer) -> None:
    """Prompt for statements and run them, until the user ends the input."""
    report(
        "End each statement with a semicolon. Type .help for help, and .quit or Ctrl-D to leave."
    )
    try:
        if connection.execute("PRAGMA foreign_keys").fetchone() == (1,):
            report("Foreign keys are enforced, and deletes can cascade.")
    except Error as error:
        report(f"Error: {error}")

    runner = ShellRunner(connection, printer)
    with _history():
        while not printer.is_closed:
            try:
                runner.run_typed(_read_commands(connection))
            except EOFError:
                break
            except Error as error:
                report(f"Error: {error}")
            except KeyboardInterrupt as interrupt:
                notes = getattr(
                    interrupt, "__notes__", ["A write that was sent may still be applied."]
                )
                report("\n".join(["\nInterrupted.", *notes]))
                if connection.in_transaction:
                    connection.rollback()  # an interrupted transaction cannot continue
                    report("The transaction was rolled back.")

    report("")
    if connection.in_transaction:
        connection.rollback()
        report("The input ended without COMMIT, so the transaction was rolled back.")


def _read_commands(connection: Connection) -> list[Command]:
    """Read lines until they end with a complete statement. Ctrl-C discards them.

    Raises EOFError if the user ends the session.
    """
    reader = ScriptReader("<typed>")
    prompt = "rqlite*> " if connection.in_transaction else "rqlite> "
    commands = []
    try:
        while True:
            line = input(prompt)
            commands += reader.feed(f"{line}\n".encode(errors="surrogateescape"))
            if reader.has_quit:
                raise EOFError
            if reader.is_between_statements:
                return commands
            prompt = "   ...> "
    except KeyboardInterrupt:
        report("")
        return []
    except UnicodeDecodeError as error:
        report(f"Error: {error}")
        return []


@contextmanager
def _history() -> Iterator[None]:
    """Give `input` line editing, and keep its history between sessions."""
    try:
        import readline
    except ImportError:  # the console of Windows edits lines itself
        yield
        return

    path = os.path.expanduser(_HISTORY)
    try:
        # Statements can hold secrets.
        os.close(os.open(path, os.O_CREAT | os.O_RDONLY, 0o600))
        readline.read_history_file(path)
    except OSError as error:
        report(f"warning: cannot read the history in {path}: {error.strerror}")

    readline.set_history_length(_HISTORY_LINES)
    readline.parse_and_bind("tab: self-insert")  # pasted SQL must not complete file names
    try:
        yield
    finally:
        try:
            readline.write_history_file(path)
        except OSError as error:
            report(f"warning: cannot save the history in {path}: {error.strerror}")
