"""The shell's commands that are not SQL. The script reader handles `.quit`."""

import argparse
import math
import os
import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from pyrqlite._cli.shell.csv_import import import_csv
from pyrqlite._cli.shell.csv_reader import ImportOptions
from pyrqlite._cli.shell.result_formats import FORMATS, Printer, check_separator
from pyrqlite._cli.terminal_text import report
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._sql.statement_text import with_semicolon
from pyrqlite.admin._sql_files.pipe_input import file_parts
from pyrqlite.admin._sql_files.script_reader import Command
from pyrqlite.connection import Connection
from pyrqlite.errors import ProgrammingError

# The arguments of each command, and its line in `.help`.
COMMANDS = {
    ".tables": ("[PATTERN]", "list the tables and views; PATTERN is as for LIKE, with * or %"),
    ".schema": ("[PATTERN]", "show the definitions of tables, their indexes and triggers"),
    ".indexes": ("[PATTERN]", "list the indexes of tables"),
    ".read": ("FILE", "run a file"),
    ".import": (
        "FILE TABLE",
        "store a CSV file; the options are --csv, --skip N and --encoding NAME",
    ),
    ".mode": ("[MODE]", f"show or set the format: {', '.join(FORMATS)}"),
    ".headers": ("on|off", "show or hide the names of the columns"),
    ".nullvalue": ("TEXT", "write NULL as TEXT, and import TEXT as NULL"),
    ".separator": ("TEXT", "separate values with TEXT, also in .import, until the next .mode"),
    ".output": ("[FILE]", "write results to a file, or to the screen again"),
    ".once": ("FILE", "write the next result to a file"),
    ".timer": ("on|off", "show how long each statement takes"),
    ".print": ("TEXT", "print text"),
    ".help": ("", "show this text"),
    ".quit": ("", "leave the shell, or stop reading a file"),
}
# Commands of the shells of SQLite and rqlite, and what replaces them.
_ELSEWHERE = {
    ".dump": "`pyrqlite backup URL FILE --format sql`",
    ".backup": "`pyrqlite backup URL FILE`",
    ".save": "`pyrqlite backup URL FILE`",
    ".restore": "`pyrqlite load URL FILE`",
    ".boot": "`pyrqlite boot URL FILE`",
    ".nodes": "`pyrqlite nodes URL`",
    ".status": "`pyrqlite status URL`",
    ".open": "`pyrqlite shell URL`, with file:NAME as the URL of a local file",
}
_SWITCHES = {"on": True, "yes": True, "1": True, "off": False, "no": False, "0": False}
# The other modes of the sqlite3 shell. They must not stop a file that was written for it.
_TABLE_MODES = ("box", "column", "columns", "qbox")
_MISSING_MODES = ("ascii", "html", "insert", "quote", "tcl")

OBJECTS = f"""
    FROM sqlite_schema WHERE (tbl_name LIKE ?1 OR name LIKE ?1)
    AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '{INTERNAL_PREFIX}*'
    AND tbl_name NOT GLOB '{INTERNAL_PREFIX}*'
"""
_LISTS = {
    ".tables": f"SELECT name {OBJECTS} AND type IN ('table', 'view') ORDER BY name",
    ".indexes": f"SELECT name {OBJECTS} AND type = 'index' ORDER BY name",
    ".schema": f"SELECT sql {OBJECTS} ORDER BY rowid",
}


def expand(
    commands: Iterable[Command], max_bytes: float = math.inf, reading: Sequence[str] = ()
) -> Iterator[Command]:
    """Check the dot commands, and replace each `.read` with the commands of its file.

    A dump of more than `max_bytes` is refused. `reading` has the real paths of the files whose
    `.read` has led here.
    """
    for command in commands:
        if not command.is_dot_command:
            yield command
            continue

        try:
            name, arguments = parse_dot_command(command)
        except ProgrammingError as error:
            raise ProgrammingError(f"{command.place}: {error}") from None
        if name != ".read":
            yield command
            continue

        [file_name] = arguments
        path = os.path.realpath(os.path.expanduser(file_name))
        if path in reading:
            raise ProgrammingError(f"{command.place}: {file_name} reads itself")
        try:
            with open(path, "rb") as file:
                included = list(chain.from_iterable(file_parts(file, file_name, max_bytes)))
        except OSError as error:
            raise ProgrammingError(
                f"{command.place}: cannot read {file_name}: {error.strerror}"
            ) from error
        yield from expand(included, max_bytes, [*reading, path])


def split_words(line: str) -> list[str]:
    """Return the words of a dot command. Raise ProgrammingError if a quote is not closed."""
    words = shlex.shlex(line, posix=True)
    words.whitespace_split = True
    words.commenters = ""
    words.escape = ""  # Windows paths have backslashes
    try:
        return list(words)
    except ValueError as error:
        raise ProgrammingError(str(error)) from None


def parse_dot_command(command: Command) -> tuple[str, list[str]]:
    """Return a dot command's name and its arguments. Raise ProgrammingError if they are wrong."""
    name, *arguments = split_words(command.text.decode())
    if name == ".header":
        name = ".headers"
    if name in _ELSEWHERE:
        raise ProgrammingError(f"{name} is not supported in the shell: run {_ELSEWHERE[name]}")
    if name not in COMMANDS:
        raise ProgrammingError(f"{name} is not supported. The commands are {', '.join(COMMANDS)}")

    usage, _ = COMMANDS[name]
    match name, arguments:
        case ".import", _:
            _import_options(arguments)
        case ".mode", [mode, *_] if mode not in (*FORMATS, *_TABLE_MODES, *_MISSING_MODES):
            raise ProgrammingError(f"the mode {mode} is not one of {', '.join(FORMATS)}")
        case ".mode" | ".print" | ".help", _:
            pass
        case ".separator", [_, _]:  # the second argument would end the rows
            pass
        case ".output" | ".once", [path, *_] if path.startswith(("|", "-")):
            raise ProgrammingError(f"{name} takes only a file, without a pipe or options")
        case _, [_, _, *_]:
            raise ProgrammingError(f"{name} takes one argument: put quotes around text with spaces")
        case _, [] if not usage.startswith("["):
            raise ProgrammingError(f"usage: {name} {usage}")
        case ".headers" | ".timer", [switch] if switch.lower() not in _SWITCHES:
            raise ProgrammingError(f"usage: {name} {usage}")
    return name, arguments


def imported_table(command: Command) -> str | None:
    """Return the table that an `.import` fills, or None for any other command."""
    if not command.is_dot_command:
        return None
    name, arguments = parse_dot_command(command)
    return _import_options(arguments).table if name == ".import" else None


def _import_options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(".import", add_help=False, exit_on_error=False)
    parser.add_argument("file")
    parser.add_argument("table")
    parser.add_argument("--csv", "-csv", action="store_true")
    parser.add_argument("--skip", "-skip", type=int)
    parser.add_argument("--encoding", default="utf-8")

    usage = "usage: .import [--csv] [--skip N] [--encoding NAME] FILE TABLE"
    try:
        options = parser.parse_args(arguments)
    except argparse.ArgumentError as error:
        raise ProgrammingError(f"{error}; {usage}") from None
    if not 0 <= (options.skip or 0) <= sys.maxsize:
        raise ProgrammingError(f"--skip needs a number of rows; {usage}")
    return options


def _import(connection: Connection, printer: Printer, given: argparse.Namespace) -> int:
    mode = "csv" if given.csv else printer.mode
    separator = printer.separator
    if separator is None and mode == "tabs":
        separator = "\t"
    if separator is not None:
        check_separator(separator)

    stated_mode = mode if separator else None
    options = ImportOptions(given.encoding, given.skip, separator, printer.null_value, stated_mode)
    return import_csv(connection, given.file, given.table, options)


def run_dot_command(connection: Connection, printer: Printer, command: Command) -> None:
    """Run a dot command other than `.read`."""
    name, arguments = parse_dot_command(command)
    match name, arguments:
        case ".import", _:
            printer.print_count("INSERT", _import(connection, printer, _import_options(arguments)))
        case ".mode", []:
            printer.print_lines([printer.mode])
        case ".mode", [mode, *_] if mode in _MISSING_MODES:
            report(f"warning: the mode {mode} is not supported, so it stays {printer.mode}")
        case ".mode", [mode, *_]:
            printer.mode = "table" if mode in _TABLE_MODES else mode
            printer.separator = None
        case ".separator", [text, *_]:
            printer.separator = text.replace("\\t", "\t")
        case ".headers", [switch]:
            printer.has_headers = _SWITCHES[switch.lower()]
        case ".timer", [switch]:
            printer.has_timer = _SWITCHES[switch.lower()]
        case ".nullvalue", [text]:
            printer.null_value = text
        case ".output", [] | ["stdout"]:
            printer.redirect(None)
        case ".output" | ".once", [path]:
            printer.redirect(path, is_once=name == ".once")
        case ".print", _:
            printer.print_lines([" ".join(arguments)])
        case ".help", _:
            printer.print_lines(
                f"{f'{name} {usage}':20} {text}" for name, (usage, text) in COMMANDS.items()
            )
        case _:
            [pattern] = arguments or ["%"]
            rows = connection.execute(_LISTS[name], [pattern.replace("*", "%")])
            texts = [text for (text,) in rows]
            if arguments and not texts:
                report(f"Nothing matches {pattern}.")
            printer.print_lines(map(with_semicolon, texts) if name == ".schema" else texts)
