"""The interactive prompt."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.shell.shell_messages import reword_for_shell
from pyrqlite._cli.shell.shell_runner import ShellRunner
from pyrqlite._cli.terminal_text import report
from pyrqlite.admin._sql_files.script_reader import Command, ScriptReader
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, ProgrammingError

# What users of psql type. No statement begins with these words.
_ALIASES = {
    "exit": ".quit",
    "quit": ".quit",
    "help": ".help",
    r"\q": ".quit",
    r"\?": ".help",
    r"\h": ".help",
    r"\d": ".schema",
    r"\d+": ".schema",
    r"\dt": ".tables",
    r"\di": ".indexes",
    r"\i": ".read",
    r"\o": ".output",
}
_EQUIVALENTS = {r"\copy": ".import or .once", r"\timing": ".timer on", r"\x": ".mode line"}


def interact(connection: Connection, printer: Printer, warnings: list[str]) -> None:
    """Prompt for statements and run them, until the user ends the input.

    Other threads append to `warnings`, which are printed only between statements.
    """
    report(
        "End each statement with a semicolon. Type .help for help, and .quit or Ctrl-D to leave."
    )
    try:
        if connection.execute("PRAGMA foreign_keys").fetchone() == (1,):
            report("Foreign keys are enforced, and deletes can cascade.")
    except Error as error:
        report(f"Error: {error}")

    runner = ShellRunner(connection, printer)
    with _line_editing(connection) as remember:
        while not printer.is_closed:
            while warnings:
                report(warnings.pop(0))

            try:
                runner.run_typed(_read_commands(connection, remember))
            except EOFError:
                break
            except Error as error:
                reword_for_shell(error)
                report(f"Error: {error}")
            except KeyboardInterrupt as interrupt:
                report("\nInterrupted.", interrupt)
                if connection.in_transaction:
                    connection.rollback()  # an interrupted transaction cannot continue
                    report("The transaction was rolled back.")

    report("")
    if connection.in_transaction:
        connection.rollback()
        report("The input ended without COMMIT, so the transaction was rolled back.")


def _line_editing(connection: Connection) -> AbstractContextManager[Callable[[str], None]]:
    try:
        from pyrqlite._cli.shell.line_editing import line_editing
    except ImportError:  # there is no readline on Windows, whose console edits lines itself
        return nullcontext(lambda _: None)

    return line_editing(connection)


def _read_commands(connection: Connection, remember: Callable[[str], None]) -> list[Command]:
    """Read lines until they end with a complete statement. Ctrl-C discards them.

    Raises EOFError if the user ends the session.
    """
    reader = ScriptReader("<typed>")
    prompt = "rqlite*> " if connection.in_transaction else "rqlite> "
    typed = []
    commands = []
    try:
        while True:
            # An entry from the history can have several lines.
            for line in input(prompt).split("\n"):
                typed.append(line)
                if reader.is_between_statements:
                    line = _without_alias(line)
                elif line.strip() in (".quit", *_ALIASES):
                    report("This line is part of an unfinished statement. Ctrl-C discards that.")
                commands += reader.feed(f"{line}\n".encode(errors="surrogateescape"))

            if reader.has_quit:
                typed.clear()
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
    finally:
        remember("\n".join(typed))


def _without_alias(line: str) -> str:
    """Return our command for one of psql's. Raise ProgrammingError if there is none."""
    word, _, arguments = line.strip().rstrip(";").partition(" ")
    if word == r"\d" and not arguments:
        return ".tables"
    if command := _ALIASES.get(word.lower()):
        return f"{command} {arguments}"
    if word.startswith("\\"):
        raise ProgrammingError(f"{word} is not supported: try {_EQUIVALENTS.get(word, '.help')}")
    return line
